// All requests to the broker. Each has a deadline, and data that is no longer current says so.

import { useEffect, useRef, useState } from './hooks.mjs';

/** For a broker that hangs. One that works reports its own timeout before this. */
const DEADLINE_MS = 30_000;
/** Polled data is outdated once its successor is this late. */
const LATE_MS = 10_000;

/** The broker carries out each change once, even if the browser sends it again after losing a connection. */
const post = (body) => ({
  method: 'POST',
  headers: {
    'content-type': 'application/json',
    'x-tidemark-console': '1',
    'x-tidemark-change': String(crypto.getRandomValues(new BigUint64Array(1))[0]),
  },
  body: JSON.stringify(body),
});

function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Asks the broker, and posts `body` if there is one. An error has `isRefusal` if the request itself is at fault, for example
 * because its topic is gone, and `isIndeterminate` unless it certainly had no effect.
 */
export async function api(path, body) {
  let response;
  let text;
  try {
    response = await fetch(`console/api/${path}`, { ...(body && post(body)), signal: AbortSignal.timeout(DEADLINE_MS) });
    text = await response.text();
  } catch {
    throw Object.assign(new Error('the broker is not responding'), { isIndeterminate: true });
  }
  const answer = parse(text);
  if (response.ok && answer !== undefined) return answer;
  // Refusals of a login are plain text.
  const isPlain = !response.ok && response.headers.get('content-type')?.startsWith('text/plain');
  const message = answer?.error ?? (isPlain && text.trim() ? text.trim() : `the response has HTTP status ${response.status} and no data`);
  const isRefusal = response.status >= 400 && response.status < 500;
  // A proxy's own 5xx says nothing about what the broker did.
  throw Object.assign(new Error(message), { isRefusal, isIndeterminate: answer?.is_indeterminate ?? !isRefusal });
}

/**
 * Asks now and, with `everyMs`, again and again while the page is seen. Without a `path` it asks nothing. `first` is an answer
 * that is there already. Returns:
 *
 * - `data`, which was received at `loadedMs`. A refusal removes it, and so does any error unless it is polled.
 * - `isOutdated` if the next poll has failed or is late. `current` is the data unless it is outdated.
 * - `isLoading` while the data is that of an earlier path.
 * - `error` and `isRefusal`, of the last request, and `reload`.
 */
export function useApi(path, everyMs, first) {
  const [state, setState] = useState({});
  const load = useRef(() => {});
  useEffect(() => {
    let latest = 0;
    let next;
    let expiry;
    const schedule = () => { if (everyMs) next = setTimeout(load.current, everyMs); };
    const receive = (data) => {
      setState({ path, data, loadedMs: Date.now() });
      clearTimeout(expiry);
      if (everyMs) expiry = setTimeout(() => setState((old) => ({ ...old, isOutdated: true })), everyMs + LATE_MS);
    };
    const fail = ({ message: error, isRefusal }) => setState((old) => {
      const keepsData = everyMs && !isRefusal && old.path === path;
      return { ...(keepsData && old), path, error, isRefusal, isOutdated: true };
    });
    load.current = async () => {
      clearTimeout(next);
      const mine = ++latest;
      // A hidden page asks when it is seen again.
      if (!path || document.hidden) return;
      const handle = await api(path).then((data) => () => receive(data), (error) => () => fail(error));
      if (mine !== latest) return;
      handle();
      schedule();
    };
    const seen = () => document.hidden || load.current();
    if (first) {
      receive(first);
      schedule();
    } else {
      load.current();
    }
    document.addEventListener('visibilitychange', seen);
    return () => {
      latest += 1;
      clearTimeout(next);
      clearTimeout(expiry);
      document.removeEventListener('visibilitychange', seen);
    };
  }, [path, everyMs]);
  const isLoading = state.path !== path;
  const data = state.path ? state.data : first;
  const failure = isLoading && { error: undefined, isRefusal: false };
  return { ...state, ...failure, data, current: state.isOutdated ? undefined : data, isLoading, reload: () => load.current() };
}

/** Replaces the browser's password by a placeholder, which the broker accepts only here. The reload then asks for a login. */
export function logOut() {
  // Only this interface lets a page give the browser a login to remember.
  const request = new XMLHttpRequest();
  request.open('GET', 'console/logout', true, 'logged-out', 'none');
  request.timeout = DEADLINE_MS;
  request.onloadend = () => location.reload();
  request.send();
}

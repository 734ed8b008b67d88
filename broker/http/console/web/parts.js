// What all views share: requests, and the small parts that they are made of.

import { h } from './preact.mjs';
import { useEffect, useRef, useState } from './hooks.mjs';
import htm from './htm.mjs';
import { shell } from './format.js';

export const html = htm.bind(h);

/** Whether the setting `console` allows producing records and changing groups. */
export const mayWrite = (cluster) => ['write', 'admin'].includes(cluster?.access);

/** Text with `code` in it. */
export const withCode = (text) => text.split('`').map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** Asks the broker. `change`: a body to post. An error has `isRefusal` only if the change certainly was not made. */
export async function api(path, change, signal) {
  const options = change && {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'x-tidemark-console': '1' },
    body: JSON.stringify(change),
    signal,
  };
  let response;
  try {
    response = await fetch(`console/api/${path}`, options);
  } catch {
    throw new Error('the broker is not responding');
  }
  // Refusals of a login are plain text.
  const isPlain = response.headers.get('content-type')?.startsWith('text/plain');
  const answer = !response.ok && isPlain ? { error: await response.text() } : await response.json().catch(() => null);
  if (response.ok && answer !== null) return answer;
  // A proxy's own 5xx says nothing about what the broker did.
  const isRefusal = answer?.is_indeterminate === false || [401, 403, 404].includes(response.status);
  throw Object.assign(new Error(answer?.error ?? `the broker returned HTTP status ${response.status}`), { isRefusal });
}

/** `a=1&b=x`, without what is empty. */
export const query = (fields) =>
  new URLSearchParams(Object.entries(fields).filter(([, value]) => value != null && value !== '')).toString();

/**
 * Asks now and, with `everyMs`, again and again while the page is seen. `path` null: asks nothing.
 * `first`: an answer that is there already. Returns `{ data, error, reload }`; after an error `data` stays as it was.
 */
export function useApi(path, everyMs, first) {
  const [state, setState] = useState({ data: first });
  const load = useRef(() => {});
  useEffect(() => {
    let isOver = false;
    let timer;
    load.current = async () => {
      clearTimeout(timer);
      if (!document.hidden) {
        try {
          const data = await api(path);
          if (!isOver) setState({ path, data });
        } catch (error) {
          if (!isOver) setState((old) => ({ ...old, path, error: error.message }));
        }
      }
      if (!isOver && everyMs) timer = setTimeout(load.current, everyMs);
    };
    const seen = () => document.hidden || load.current();
    if (path) {
      if (first) timer = setTimeout(load.current, everyMs);
      else load.current();
      document.addEventListener('visibilitychange', seen);
    }
    return () => {
      isOver = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', seen);
    };
  }, [path, everyMs]);
  return { ...state, reload: () => load.current() };
}

/** The same as the view, for a terminal. */
export function Command({ cluster, words }) {
  const [isCopied, setCopied] = useState(false);
  const address = cluster?.address;
  const broker = address && address !== '127.0.0.1:9092' ? ['-b', address] : [];
  const text = ['tidemark', ...broker, ...words].map(shell).join(' ');
  const copy = async () => {
    await navigator.clipboard?.writeText(text).then(() => setCopied(true), () => {});
    setTimeout(() => setCopied(false), 1500);
  };
  return html`<p class="command">
    <code>${text}</code>
    <button type="button" onClick=${copy} title="Copy the command">${isCopied ? 'Copied' : 'Copy'}</button>
  </p>`;
}

export const Problem = ({ text }) => text && html`<p class="problem" role="alert">${text}</p>`;

/** A dialog that closes with Escape. `onClose` is called however it closes. */
export function Dialog({ title, onClose, children }) {
  const dialog = useRef();
  useEffect(() => dialog.current.showModal(), []);
  return html`<dialog ref=${dialog} onClose=${onClose} aria-label=${title}>
    <header>
      <h2>${title}</h2>
      <button type="button" onClick=${() => dialog.current.close()} aria-label="Close">✕</button>
    </header>
    ${children}
  </dialog>`;
}

/** What a chart lacks, such as a broker that is down. */
export const Notes = ({ notes }) => notes.length > 0 && html`<p role="note"><small>${notes.join(' ')}</small></p>`;

const WIDTH = 240;
const HEIGHT = 48;
const SHORTEST_MS = 300000;

/** A small curve of the last hour, or of what there is of it, with the value under the pointer. `pick` returns a point's
 * value, or null. */
export function Curve({ title, points, intervalMs, pick, show }) {
  const [at, setAt] = useState(null);
  const values = points.map((point) => (point === null ? null : pick(point)));
  const top = Math.max(...values.filter((value) => value != null), 0);
  const steps = Math.max(values.length, SHORTEST_MS / intervalMs) - 1;
  const minutes = (count) => Math.round((count * intervalMs) / 60000);
  const x = (index) => WIDTH - ((values.length - 1 - index) / steps) * WIDTH;
  const y = (value) => HEIGHT - 2 - (top > 0 ? (value / top) * (HEIGHT - 6) : 0);
  let path = '';
  let area = '';
  let isDrawing = false;
  values.forEach((value, index) => {
    const [left, up] = [x(index).toFixed(1), value == null ? HEIGHT : y(value).toFixed(1)];
    // A single point is a line of no length, which is drawn as a dot.
    if (value != null) path += `${isDrawing ? 'L' : 'M'}${left} ${up}${isDrawing ? '' : 'h0'}`;
    if (value != null) area += `${isDrawing ? '' : `M${left} ${HEIGHT}`}L${left} ${up}`;
    if (isDrawing && (value == null || index + 1 === values.length)) area += `V${HEIGHT}Z`;
    isDrawing = value != null;
  });
  const move = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const back = Math.round((1 - (event.clientX - box.left) / box.width) * steps);
    setAt(values.length - 1 - back);
  };
  const isAt = at != null && values[at] != null;
  const marked = isAt ? at : values.findLastIndex((value) => value != null);
  const value = values[marked];
  const past = minutes(values.length - 1 - marked);
  return html`<figure class="curve card">
    <figcaption>${title} <span>${past > 0 && value != null ? `${past} min ago` : 'now'}</span> <strong>${value == null ? '–' : show(value)}</strong></figcaption>
    <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" role="img"
      aria-label="${title} in the last hour, at most ${show(top)}"
      onPointerMove=${move} onPointerLeave=${() => setAt(null)}>
      <path class="area" d=${area} />
      <path class="ground" d="M0 ${HEIGHT - 1}H${WIDTH}" />
      <path class="line" d=${path} />
      ${isAt && html`<path class="hair" d="M${x(at)} 0V${HEIGHT}" />`}
      ${value != null && html`<path class="mark" d="M${x(marked)} ${y(value)}h0" />`}
    </svg>
    <small class="scale"><span>${minutes(steps + 1)} min</span><span>${value != null && `peak ${show(top)}`}</span></small>
  </figure>`;
}

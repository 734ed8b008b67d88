// Parts of the views whose lists the broker searches and pages.

import { useEffect, useMemo, useState } from './hooks.mjs';
import { count, escaped } from './format.js';
import { Problem, html, query, useApi } from './parts.js';

/** A name that a user chose. Its control characters are visible, and it cannot reorder the text around it. */
export const Name = ({ of }) => html`<bdi>${escaped(of)}</bdi>`;

/** Like `useApi`, but an error replaces the data, and `isStale` says that the data is still that of an earlier path. */
export function useFresh(path) {
  const { data, error, path: loaded, reload } = useApi(path);
  const isStale = loaded !== path;
  return { data: error ? undefined : data, error: isStale ? undefined : error, isStale, reload };
}

/** State that returns to `initial` whenever `key` changes. */
export function useStateFor(key, initial) {
  // A key that comes back is a new visit, and does not revive its old state.
  const visit = useMemo(() => Symbol(key), [key]);
  const [state, setState] = useState({});
  return [state.visit === visit ? state.value : initial, (value) => setState({ visit, value })];
}

/** One page of a list. It starts again at the first page when `fields` change. */
export function usePaged(path, fields) {
  const [skip, setSkip] = useStateFor(query(fields), 0);
  return { ...useFresh(`${path}?${query({ ...fields, skip })}`), setSkip };
}

/** Reports what is typed once the typing pauses. */
export function SearchBox({ label, onSearch }) {
  const [typed, setTyped] = useState('');
  useEffect(() => {
    const timer = setTimeout(() => onSearch(typed), 200);
    return () => clearTimeout(timer);
  }, [typed]);
  return html`<input type="search" placeholder="Search ( / )" aria-label=${label} value=${typed} onInput=${(event) => setTyped(event.target.value)} />`;
}

/** What is shown until there is data. */
export const Pending = ({ error }) => (error ? html`<${Problem} text=${error} />` : html`<p class="loading">Loading…</p>`);

/** A button that keeps the keyboard's focus when it has nowhere to go. */
export const Step = ({ go, children }) => html`<button type="button" aria-disabled=${!go} onClick=${() => go && go()}>${children}</button>`;

export function Pager({ page: { skip, size, total }, setSkip, noun }) {
  if (skip === 0 && total <= size) return null;
  return html`<nav class="pager" aria-label="Pages of ${noun}">
    <${Step} go=${skip > 0 && (() => setSkip(Math.max(0, skip - size)))}>Previous<//>
    <span role="status">${count(Math.min(skip + 1, total))}–${count(Math.min(skip + size, total))} of ${count(total)} ${noun}</span>
    <${Step} go=${skip + size < total && (() => setSkip(skip + size))}>Next<//>
  </nav>`;
}

/** The words that end a command with this name, which could otherwise be taken for an option. */
export const operand = (name) => (name.startsWith('-') ? ['--', name] : [name]);

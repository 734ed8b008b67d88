// Parts of the views whose lists the broker searches and pages.

import { useEffect, useMemo, useRef, useState } from './hooks.mjs';
import { query, setFields } from './address.js';
import { count, escaped } from './format.js';
import { Problem, html } from './parts.js';
import { useApi } from './requests.js';

/** A name that a user chose. Its control characters are visible, and it cannot reorder the text around it. */
export const Name = ({ of }) => html`<bdi>${escaped(of)}</bdi>`;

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
  return { ...useApi(`${path}?${query({ ...fields, skip })}`), setSkip };
}

/** Edits the field `search` of the address, once the typing pauses. Blanks around a pasted text do not count. */
export function SearchBox({ label, search }) {
  const [typed, setTyped] = useState(search);
  const reported = useRef(search);
  useEffect(() => {
    if (search !== reported.current) setTyped(search);
    reported.current = search;
  }, [search]);
  useEffect(() => {
    if (typed.trim() === reported.current) return undefined;
    const timer = setTimeout(() => {
      reported.current = typed.trim();
      setFields({ search: reported.current });
    }, 250);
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

// What all views share: the small parts that they are made of.

import { h } from './preact.mjs';
import { useEffect, useRef, useState } from './hooks.mjs';
import htm from './htm.mjs';
import { ago, shell, time } from './format.js';

export const html = htm.bind(h);

/** Text with `code` in it. */
export const withCode = (text) => text.split('`').map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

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

export const Problem = ({ text }) => text && html`<p class="problem" role="alert">${withCode(text)}</p>`;

/** How long ago something was, kept current. */
function Age({ ms }) {
  const [, setNow] = useState();
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  return ago(ms);
}

/** Says why the data of `useApi` is missing, or that it is outdated and how old. */
export function Status({ of: { data, error, isOutdated, loadedMs } }) {
  if (!data || !isOutdated) return html`<${Problem} text=${error} />`;
  return html`<p class="problem" role="alert"><strong>The current state is unknown:</strong> ${withCode(error ?? 'the broker has not responded yet')}.
    ${' '}This data is from ${time(loadedMs).slice(0, -4)}, <${Age} ms=${loadedMs} />.</p>`;
}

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

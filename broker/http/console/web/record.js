// One record: folded in a list, or whole; and the form that writes one.

import { useState } from './hooks.mjs';
import { query } from './address.js';
import { ChangeDialog, Warnings } from './changes.js';
import { bytes, counted, escaped, isPrintable, time, visible } from './format.js';
import { Problem, html } from './parts.js';
import { useApi } from './requests.js';

/** Text, or the digits of bytes that are none. */
export const plain = (text) => (text == null ? null : text.text ?? text.hex);

/** A number as it was written: JavaScript would round one of 64 bits. */
class Digits {
  constructor(source) {
    this.source = source;
  }
}

/** Parses JSON, with each number as `Digits`. Returns undefined for other text. */
function parseExactly(text) {
  // Each string gets the prefix `s`, and each number becomes a string with the prefix `n`.
  const tag = (token) => (token[0] === '"' ? `"s${token.slice(1)}` : `"n${token}"`);
  const untag = (_, value) => {
    if (typeof value !== 'string') return value;
    return value[0] === 'n' ? new Digits(value.slice(1)) : value.slice(1);
  };
  try {
    JSON.parse(text);
    return JSON.parse(text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, tag), untag);
  } catch {
    return undefined;
  }
}

/** JSON in colours, folded below the second level. */
function Json({ value, level = 0 }) {
  if (value instanceof Digits) return html`<span class="json-number">${value.source}</span>`;
  if (value === null || typeof value !== 'object') {
    return html`<span class="json-${value === null ? 'null' : typeof value}">${visible(JSON.stringify(value))}</span>`;
  }
  const isList = Array.isArray(value);
  const entries = Object.entries(value);
  const [open, close] = isList ? '[]' : '{}';
  if (entries.length === 0) return `${open}${close}`;
  return html`<details open=${level < 2} class="json">
    <summary>${open}<span class="folded"> ${counted(entries.length, isList ? 'item' : 'field')} ${close}</span></summary>
    <div>${entries.map(([name, one]) => html`<div key=${name}>
      ${!isList && html`<span class="json-key">${visible(JSON.stringify(name.slice(1)))}</span>: `}<${Json} value=${one} level=${level + 1} />
    </div>`)}</div>${close}
  </details>`;
}

/** The sixteen bytes of each line as digits and, where they have a shape, as characters. */
function dump(hex) {
  const lines = [];
  for (let at = 0; at < hex.length; at += 32) {
    const pairs = hex.slice(at, at + 32).match(/../g);
    const shape = (pair) => {
      const code = parseInt(pair, 16);
      return code > 31 && code < 127 ? String.fromCharCode(code) : '·';
    };
    lines.push(`${(at / 2).toString(16).padStart(6, '0')}  ${pairs.join(' ').padEnd(47)}  ${pairs.map(shape).join('')}`);
  }
  return lines.join('\n');
}

function Value({ topic, name, text }) {
  if (text == null) return html`<p><em>no ${name}</em></p>`;
  const value = text.text != null && /^\s*[[{]/.test(text.text) && !text.is_cut ? parseExactly(text.text) : undefined;
  const shown = value === undefined
    ? html`<pre>${text.text == null ? dump(text.hex) : escaped(text.text)}</pre>
      ${!isPrintable(text.text ?? '') && html`<p><em>unprintable characters are escaped</em></p>`}`
    : html`<div class="tree"><${Json} value=${value} /></div>`;
  return html`${shown}${text.is_cut && html`<p><em>truncated: the full ${name} is ${bytes(text.size)}</em></p>`}
    ${text.schema_id != null && html`<p><em>decoded with <a href="#/schemas?${query({ id: text.schema_id, near: `${topic}-${name}` })}">schema ${text.schema_id}</a></em></p>`}
    ${text.warning && html`<p><em>warning: ${escaped(text.warning)}</em></p>`}
    ${text.undecoded && html`<p><em>not decoded: ${escaped(text.undecoded)}</em></p>`}`;
}

/** A record in full. `listed`: as the list has it, with long texts cut. */
export function Whole({ topic, listed, place, cluster, isAlone }) {
  const { partition, offset } = place;
  const isCut = !listed || listed.is_cut;
  const { data, error } = useApi(isCut && `record?${query({ topic, partition, offset })}`);
  const [isSending, setSending] = useState(false);
  const record = data ?? listed;
  if (!record) return html`<${Problem} text=${error} />${!error && html`<p class="loading">Loading…</p>`}`;
  return html`<div class="record ${isAlone ? 'card' : ''}">
    <p class="actions">
      ${!isAlone && html`<a href="#/topics/${encodeURIComponent(topic)}/${partition}/${offset}">Link to this record</a>`}
      ${cluster.offers.resend && html`<button type="button" onClick=${() => setSending(true)}>Resend…</button>`}
    </p>
    <dl>
      <dt>Position</dt><dd>partition ${partition}, offset ${offset}</dd>
      <dt>Timestamp</dt><dd>${time(record.timestamp_ms, true)}</dd>
      <dt>Key</dt><dd><${Value} topic=${topic} name="key" text=${record.key} /></dd>
      ${record.headers.length > 0 && html`<dt>Headers</dt><dd><dl class="pairs">
        ${record.headers.map(([name, value], at) => html`<dt key=${`${at}n`}>${escaped(name)}</dt><dd key=${at}>${value ? escaped(plain(value)) : html`<em>null</em>`}</dd>`)}
      </dl></dd>`}
      <dt>Value</dt><dd>${record.value ? html`<${Value} topic=${topic} name="value" text=${record.value} />` : html`<em>null (a tombstone, which deletes the key in compacted topics)</em>`}</dd>
    </dl>
    <${Problem} text=${error} />
    ${isSending && html`<${WriteDialog} topic=${topic} original=${{ topic, partition, offset }} record=${record} cluster=${cluster} onClose=${() => setSending(false)} />`}
  </div>`;
}

/** A header with a null value has no colon, so that it differs from an empty one. */
const headerLine = ([name, value]) => (value == null && name.trim() ? name : `${name}: ${plain(value) ?? ''}`);

/** Parses `name: value` lines. The line of an `original` header stands for exactly that header. */
function parseHeaders(text, original) {
  const unused = new Set(original);
  return text.split('\n').filter((line) => line.trim()).map((line) => {
    const same = [...unused].find((header) => headerLine(header) === line);
    if (unused.delete(same)) return [same[0], plain(same[1])];
    const [name, ...value] = line.split(':');
    if (value.length === 0) throw new Error(`the header ${JSON.stringify(line)} has no colon; write it as "name: value"`);
    return [name.trim(), value.join(':').trim()];
  });
}

/** The record that a form describes. Browsers change line breaks, so fields that were not edited are taken from `record`. */
function edited(form, record) {
  const [key, value] = [plain(record?.key), plain(record?.value)];
  const isSameKey = form.get('key') === key?.replace(/[\r\n]/g, '');
  const isSameValue = form.get('value') === value?.replace(/\r\n?/g, '\n');
  const text = isSameValue ? value : form.get('value');
  return {
    key: isSameKey ? key : form.get('key') || null,
    value: form.get('tombstone') ? null : text,
    headers: parseHeaders(form.get('headers'), record?.headers ?? []),
  };
}

const written = ({ records: [{ partition, offset }], subjects, warnings }) => html`
  written to partition ${partition} at offset ${offset}${subjects.length > 0 && `, encoded with ${subjects.join(' and ')}`}
  <${Warnings} of=${warnings} />`;

/** Writes a new record, or an old one again: as it was, byte for byte, or changed. */
export function WriteDialog({ topic, original, record, cluster, onClose }) {
  const isText = !record || !record.is_cut && !record.headers.some((header) => /[\r\n]/.test(headerLine(header))) && [record.key, record.value, ...record.headers.map(([, value]) => value)].every((text) => text == null || (text.text != null && text.schema_id == null && isPrintable(text.text)));
  const [isSame, setSame] = useState(Boolean(original));
  const request = (form) => ({
    topic: form.get('topic'),
    partition: form.get('partition') === '' ? null : Number(form.get('partition')),
    ...(isSame ? { copies: [original] } : { records: [edited(form, record)], without_schema: form.has('without_schema') }),
  });
  const old = record && !isSame ? record : null;
  return html`<${ChangeDialog} title=${original ? 'Resend a record' : 'Produce a record'} path="records/write" verb="Send" done=${written}
    isRepeatable ...${{ request, cluster, onClose }}>
    <label>Topic <input name="topic" defaultValue=${topic} required /></label>
    <label>Partition <input name="partition" inputmode="numeric" pattern="[0-9]{0,9}" placeholder="by key" /></label>
    ${original && html`<label class="check"><input type="checkbox" checked=${isSame} disabled=${!isText} onInput=${(event) => setSame(event.target.checked)} />
      send unchanged ${!isText && '(binary, too long, or with a line break in a header, so it cannot be edited here)'}</label>`}
    ${!isSame && html`
      <label>Key <input name="key" defaultValue=${plain(old?.key) ?? ''} placeholder="none" /></label>
      <label>Value <textarea name="value" rows="8">${plain(old?.value) ?? ''}</textarea></label>
      <label class="check"><input type="checkbox" name="tombstone" defaultChecked=${old?.value === null} /> tombstone (null value)</label>
      <label class="check"><input type="checkbox" name="without_schema" /> send as text, even if the topic has a schema</label>
      <label>Headers <textarea name="headers" rows="2" placeholder="name: value">${old?.headers.map(headerLine).join('\n')}</textarea></label>`}
  <//>`;
}

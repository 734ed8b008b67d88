// A topic's records, newest first: the search, the list, and what the list lacks.

import { useEffect, useRef, useState } from './hooks.mjs';
import { setFields } from './address.js';
import { ChangeDialog } from './changes.js';
import { counted, escaped, local, time } from './format.js';
import { PAGE, oldestFirst, placeOf, useRecords } from './listing.js';
import { SearchBox, operand } from './lists.js';
import { Command, Problem, html, withCode } from './parts.js';
import { Whole, WriteDialog, plain } from './record.js';
import { api } from './requests.js';

const PARTS = new Map([['', 'everywhere'], ['value', 'in values'], ['key', 'in keys'], ['headers', 'in headers']]);

/** The filter that the address describes. An offset means nothing without a partition. */
function filterOf({ search = '', in: part = '', partition = '', offset = '', before = '', thorough = '' }) {
  return { search, in: PARTS.has(part) ? part : '', partition, offset: partition === '' ? '' : offset, before, thorough };
}

function mistakeIn({ partition, offset, before }) {
  if (!/^\d{0,9}$/.test(partition)) return 'Partition must be a number, such as 0.';
  if (!/^\d{0,15}$/.test(offset)) return 'From offset must be a number, such as 0.';
  return /^\d{0,15}$/.test(before) ? null : 'Before must be a time after 1970.';
}

/** The command that prints the same records. Small letters find capitals, as in the console. */
function words(topic, { search, in: part, partition, offset, before }) {
  const grep = [`--grep=${search}`, '--in', part || 'all', ...(search === search.toLowerCase() ? ['--ignore-case'] : [])];
  let extent = search || before ? ['--exit-at-end'] : ['--last', String(PAGE)];
  if (offset) extent = ['--offset', `:${Number(offset) + 1}`];
  return [
    'consume',
    ...(partition ? ['--partition', partition] : []),
    ...(search ? grep : []),
    ...(before ? ['--before', new Date(Number(before)).toJSON()] : []),
    ...extent,
    ...operand(topic),
  ];
}

const FORMATS = { json: { extension: 'jsonl', type: 'application/json' }, csv: { extension: 'csv', type: 'text/csv' } };

/** Saves exactly the listed records, in the order in which they can be produced again. Returns what the file lacks. */
async function download(topic, listed, format) {
  const records = oldestFirst(listed).map(({ partition, offset, timestamp_ms }) => ({ partition, offset, timestamp_ms }));
  const { text, omitted_tombstones: omitted } = await api('records/download', { topic, format, records });
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob([text], { type: FORMATS[format].type }));
  link.download = `${topic}.${FORMATS[format].extension}`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10000);
  return omitted > 0 && `The file omits ${counted(omitted, 'tombstone')}, which CSV cannot express. The JSON download has all records.`;
}

function Row({ topic, record, cluster, isChosen, choose }) {
  const [isOpen, setOpen] = useState(false);
  const value = plain(record.value);
  return html`<details class="row" onToggle=${(event) => setOpen(event.currentTarget.open)}>
    <summary>
      ${cluster.offers.resend && html`<input type="checkbox" checked=${isChosen} onClick=${(event) => event.stopPropagation()} onChange=${choose} aria-label="Select ${placeOf(record)}" />`}
      <time>${time(record.timestamp_ms)}</time>
      <span class="place" title="partition ${record.partition}, offset ${record.offset}">${placeOf(record)}</span>
      <span class="key">${escaped(plain(record.key)?.slice(0, 300) ?? '')}</span>
      <span class="value">${value == null ? html`<em>tombstone</em>` : escaped(value.slice(0, 300))}</span>
    </summary>
    ${isOpen && html`<${Whole} topic=${topic} listed=${record} place=${record} cluster=${cluster} />`}
  </details>`;
}

function CopyDialog({ topic, chosen, cluster, onClose }) {
  // The list shows the newest first, but the last copy of a key must be its newest record.
  const copies = oldestFirst(chosen).map(({ partition, offset }) => ({ topic, partition, offset }));
  return html`<${ChangeDialog} title="Resend ${counted(chosen.length, 'record')}" path="records/write" verb="Send"
    request=${(form) => ({ topic: form.get('topic'), partition: null, copies })}
    done=${({ records }) => `${counted(records.length, 'record')} produced`} ...${{ cluster, onClose }}>
    <label>To topic <input name="topic" defaultValue=${topic} required /></label>
  <//>`;
}

const named = (partitions) => `${partitions.length === 1 ? 'Partition' : 'Partitions'} ${partitions.join(', ')}`;

/** Everything that the list lacks, each as a sentence and, if there is one, its cure. */
function gapsOf(list, filter, { hasNewer, pause }) {
  const reload = ['Reload', list.reload];
  const byReason = Map.groupBy(Object.keys(list.unread), (partition) => list.unread[partition]);
  const unread = [...byReason].map(([reason, partitions]) =>
    [`${named(partitions)} ${partitions.length === 1 ? 'was' : 'were'} not ${filter.search ? 'searched' : 'read'}: ${reason}.`, ...reload]);
  return [
    ...unread,
    list.inTransaction.length > 0 && [`${named(list.inTransaction)}: an open transaction hides the newest records.`, ...reload],
    list.unchecked > 0 && [`The newest ${counted(list.unchecked, 'record')} came much later, and were not checked for earlier timestamps.`,
      'Check them too', () => setFields({ thorough: true })],
    list.skipped > 0 && [`${counted(list.skipped, 'record')} arrived too fast to ${filter.search ? 'search or ' : ''}display.`, 'Pause and list all', pause],
    hasNewer && ['Records have arrived since this list was loaded.', ...reload],
  ].filter(Boolean);
}

function Footer({ list, filter, isComplete }) {
  const isFiltered = filter.search || filter.before || filter.offset;
  let end = isFiltered ? 'No record matches.' : 'There are no records.';
  if (list.records.length > 0) end = 'There are no older records.';
  if (!isComplete) end = list.records.length > 0 ? 'End of the records that were read.' : 'Nothing was found in the records that were read.';
  const progress = `Searched ${counted(list.scanned ?? 0, 'record')}${list.reached ? `, back to ${time(list.reached)}` : ''}`;
  return html`<p class="foot" role="status">
    ${list.isBusy && html`${filter.search || filter.before ? progress : 'Loading'}… <button type="button" onClick=${list.stop}>Stop</button>`}
    ${!list.isBusy && list.isEnd === false && html`<button type="button" onClick=${list.more}>Older records</button>`}
    ${!list.isBusy && list.isEnd && end}
  </p>`;
}

/** An input that keeps what is typed until `value` changes. */
function Field({ label, value, ...attributes }) {
  const input = useRef();
  useEffect(() => { if (input.current.value !== value) input.current.value = value; }, [value]);
  return html`<label>${label} <input ref=${input} ...${attributes} /></label>`;
}

/** `described` is the topic's latest description, once there is one. */
export function Messages({ topic, described, fields, cluster }) {
  const filter = filterOf(fields);
  const mistake = mistakeIn(filter);
  const [hasFilters, setFilters] = useState(false);
  const [wantsLive, setLive] = useState(false);
  const [chosen, setChosen] = useState({});
  const [dialog, setDialog] = useState(null);
  const [notice, setNotice] = useState(null);
  const isPast = filter.before !== '' || filter.offset !== '';
  const isLive = wantsLive && !isPast;
  const list = useRecords(topic, mistake ? null : filter, isLive);
  const isBehind = ({ end }, partition) => end > list.highWatermarks[partition]
    || (end > 0 && filter.partition === '' && !(partition in list.highWatermarks) && !(partition in list.unread));
  const hasNewer = !isLive && !isPast && list.isEnd !== undefined && Boolean(described?.partitions.some(isBehind));
  // An empty list has no place that a reload would lose.
  const isReloaded = hasNewer && list.isEnd && list.records.length === 0 && !filter.search;
  useEffect(() => { if (isReloaded) list.reload(); }, [isReloaded]);
  const gaps = gapsOf(list, filter, { hasNewer, pause: () => { setLive(false); list.reload(); } });
  const change = (name, others) => (event) => setFields({ [name]: event.target.value.trim(), ...others });
  const before = (event) => setFields({ before: event.target.value && new Date(event.target.value).getTime(), thorough: '' });
  const get = (format) => (event) => {
    if (event.detail <= 1) download(topic, list.records, format).then(setNotice, (error) => setNotice(error.message));
  };
  const close = (hasWritten) => {
    setDialog(null);
    if (hasWritten && !isLive) list.reload();
  };
  const many = list.records.filter((record) => chosen[placeOf(record)]);
  const isDated = list.records.some((record) => time(record.timestamp_ms).includes(' '));
  return html`
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <${SearchBox} label="Search records" search=${filter.search} />
      <select aria-label="Where to search" onChange=${change('in')}>
        ${[...PARTS].map(([part, text]) => html`<option value=${part} selected=${part === filter.in}>${text}</option>`)}
      </select>
      <button type="button" class="narrow" aria-expanded=${hasFilters} onClick=${() => setFilters(!hasFilters)}>Filters</button>
      <span class="right">
        ${many.length > 0 && html`<button type="button" onClick=${() => setDialog({ copies: many })}>Resend ${many.length}…</button>`}
        ${described?.offers.produce && html`<button type="button" onClick=${() => setDialog({ isNew: true })}>Produce…</button>`}
        <button type="button" disabled=${!list.records.length} onClick=${get('json')} title="Download the listed records">JSON</button>
        <button type="button" disabled=${!list.records.length} onClick=${get('csv')} title="Download the listed records">CSV</button>
      </span>
      <div class="filters" hidden=${!hasFilters}>
        <label><input type="checkbox" checked=${isLive} disabled=${isPast} onChange=${(event) => setLive(event.target.checked)} />Live</label>
        <${Field} label="Partition" class="short" inputmode="numeric" placeholder="all" value=${filter.partition} onChange=${change('partition', { offset: '' })} />
        ${filter.partition !== '' && html`<${Field} label="From offset" class="short" inputmode="numeric" placeholder="end" value=${filter.offset} onChange=${change('offset')} />`}
        <${Field} label="Before" type="datetime-local" step="1" value=${local(filter.before)} onChange=${before} />
      </div>
    </form>
    <${Problem} text=${mistake ?? list.error} />
    <${Problem} text=${notice} />
    <ul class="problems" aria-label="What the list lacks" aria-live="polite">${gaps.map(([text, cure, act]) => html`<li class="warning">
      ${withCode(text)} <button type="button" onClick=${act}>${cure}</button></li>`)}</ul>
    <div class="rows ${cluster.offers.resend ? 'can-choose' : ''} ${isDated ? 'dated' : ''}" hidden=${list.records.length === 0}>${list.records.map((record) => html`<${Row} key=${placeOf(record)} topic=${topic} record=${record} cluster=${cluster}
      isChosen=${Boolean(chosen[placeOf(record)])} choose=${() => setChosen((old) => ({ ...old, [placeOf(record)]: !old[placeOf(record)] }))} />`)}</div>
    <${Footer} list=${list} filter=${filter} isComplete=${gaps.length === 0} />
    ${!mistake && html`<${Command} cluster=${cluster} words=${words(topic, filter)} />`}
    ${dialog?.isNew && html`<${WriteDialog} topic=${topic} cluster=${cluster} onClose=${close} />`}
    ${dialog?.copies && html`<${CopyDialog} topic=${topic} chosen=${dialog.copies} cluster=${cluster} onClose=${close} />`}`;
}

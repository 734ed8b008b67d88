// A topic: its messages, newest first, and its partitions and settings.

import { useEffect, useRef, useState } from './hooks.mjs';
import { TopicAccess } from './access.js';
import { TopicActions, useLoadedId } from './administer.js';
import { ago, count, counted, csvRow, escaped, setting, span, time } from './format.js';
import { State } from './groups.js';
import { Command, Dialog, Problem, api, html, mayWrite, query, useApi, withCode } from './parts.js';
import { Whole, WriteDialog, plain } from './record.js';
import { SubjectList } from './schemas.js';

const PAGE = 50;
/** Rows that a live list keeps. */
const ROWS_MAX = 500;

const placeOf = (record) => `${record.partition}/${record.offset}`;

/** Those of `records` that a list lacks. */
function unlisted(list, records) {
  const known = new Set(list.records.map(placeOf));
  return records.filter((record) => !known.has(placeOf(record)));
}

/** Raises a cursor, which has `partition:offset` pairs, so that the next page includes these records. */
function cursorAbove(records, cursor = '') {
  const ends = new Map(cursor.split(',').filter(Boolean).map((pair) => pair.split(':').map(Number)));
  for (const { partition, offset } of records) ends.set(partition, Math.max(ends.get(partition) ?? 0, offset + 1));
  return [...ends].map((pair) => pair.join(':')).join(',');
}

/** Drops the oldest rows of a live list. "Older records" loads them again. */
function shortened(list) {
  const dropped = list.records.slice(ROWS_MAX);
  if (dropped.length === 0 || list.isBusy) return list;
  return { ...list, records: list.records.slice(0, ROWS_MAX), cursor: cursorAbove(dropped, list.cursor), isEnd: false };
}

/** Sorts records by time, except that those of a partition keep the order of their offsets. */
function oldestFirst(records) {
  const newestMs = new Map();
  const timed = [...records].sort((a, b) => a.offset - b.offset).map((record) => {
    newestMs.set(record.partition, Math.max(newestMs.get(record.partition) ?? -Infinity, record.timestamp_ms));
    return { record, ms: newestMs.get(record.partition) };
  });
  return timed.sort((a, b) => a.ms - b.ms).map(({ record }) => record);
}

/** The records that match, read back page by page. A search goes on by itself until a page is full. */
function useRecords(topic, filter, isLive) {
  const [state, setState] = useState({ records: [] });
  const run = useRef(0);
  const fields = { topic, partition: filter.partition, search: filter.search, in: filter.in };
  const from = { before_ms: filter.before, offset: filter.partition === '' ? '' : filter.offset };
  const key = JSON.stringify([fields, from]);

  /** Appends a page from `cursor` on, or starts the list again if there is none. */
  const read = async (cursor) => {
    const mine = ++run.current;
    const isFirst = cursor === undefined;
    let scanned = 0;
    let wanted = PAGE;
    setState((old) => ({ ...(isFirst ? { records: [] } : old), error: null, isBusy: true }));
    try {
      for (;;) {
        const page = await api(`records?${query({ ...fields, ...from, cursor, limit: wanted })}`);
        if (mine !== run.current) return;
        cursor = page.cursor;
        scanned += page.scanned;
        wanted -= page.records.length;
        const progress = { cursor, scanned, isBusy: !page.is_end && wanted > 0, isEnd: page.is_end, reached: page.reached_ms };
        setState((old) => ({ ...old, ...progress, records: [...old.records, ...unlisted(old, page.records)] }));
        if (!progress.isBusy) return;
      }
    } catch (error) {
      if (mine === run.current) setState((old) => ({ ...old, isBusy: false, error: error.message }));
    }
  };
  const stop = () => {
    run.current += 1;
    setState((old) => ({ ...old, isBusy: false }));
  };

  useEffect(() => {
    read();
    return () => { run.current += 1; };
  }, [key]);

  useEffect(() => {
    if (!isLive) return undefined;
    let isOver = false;
    let timer;
    let cursor;
    const look = async () => {
      try {
        const news = document.hidden ? null : await api(`records/new?${query({ ...fields, cursor })}`);
        if (isOver) return;
        if (news) {
          // Following starts at the current end, so the list has to be loaded up to there.
          if (cursor === undefined) read();
          cursor = news.cursor;
          setState((old) => {
            const records = [...unlisted(old, news.records).reverse(), ...old.records];
            return shortened({ ...old, records, skipped: (old.skipped ?? 0) + news.skipped, error: null });
          });
        }
      } catch (error) {
        if (!isOver) setState((old) => ({ ...old, error: error.message }));
      }
      if (!isOver) timer = setTimeout(look, 1000);
    };
    look();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [key, isLive]);

  return { ...state, stop, more: () => read(state.cursor), reload: () => read() };
}

function save(name, type, text) {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10000);
}

/** A listed record with whole values. */
async function uncut(topic, listed) {
  if (!listed.is_cut) return listed;
  const page = await api(`records?${query({ topic, partition: listed.partition, cursor: cursorAbove([listed]), whole: true, limit: 1 })}`);
  const [record] = page.records;
  if (record?.offset !== listed.offset || record.timestamp_ms !== listed.timestamp_ms) {
    throw new Error(`record ${placeOf(listed)} can no longer be read; reload the list`);
  }
  if (record.is_cut) throw new Error(`record ${placeOf(record)} has a field larger than 1 MiB; \`tidemark consume ${topic} -e -o json\` prints it in full`);
  return record;
}

/** Downloads exactly the listed records. */
async function download(topic, listed, kind) {
  const records = [];
  for (const record of listed) records.push(await uncut(topic, record));
  const headers = (record) => record.headers.map(([name, value]) => [name, plain(value)]);
  if (kind === 'csv') {
    const rows = records.map((it) => csvRow([it.partition, it.offset, new Date(it.timestamp_ms).toISOString(), plain(it.key), plain(it.value), JSON.stringify(headers(it))]));
    // With a byte-order mark, without which Excel takes UTF-8 for something else.
    save(`${topic}.csv`, 'text/csv', `\ufeff${csvRow(['partition', 'offset', 'time', 'key', 'value', 'headers'])}${rows.join('')}`);
  } else {
    const line = (it) => `${JSON.stringify({ partition: it.partition, offset: it.offset, timestamp_ms: it.timestamp_ms, key: plain(it.key), value: plain(it.value), headers: headers(it) })}\n`;
    save(`${topic}.jsonl`, 'application/json', records.map(line).join(''));
  }
}

function Row({ topic, record, canWrite, isChosen, choose }) {
  const [isOpen, setOpen] = useState(false);
  const value = plain(record.value);
  return html`<details class="row" onToggle=${(event) => setOpen(event.currentTarget.open)}>
    <summary>
      ${canWrite && html`<input type="checkbox" checked=${isChosen} onClick=${(event) => event.stopPropagation()} onChange=${choose} aria-label="Select ${placeOf(record)}" />`}
      <time>${time(record.timestamp_ms)}</time>
      <span class="place" title="partition ${record.partition}, offset ${record.offset}">${placeOf(record)}</span>
      <span class="key">${escaped(plain(record.key)?.slice(0, 300) ?? '')}</span>
      <span class="value">${value == null ? html`<em>tombstone</em>` : escaped(value.slice(0, 300))}</span>
    </summary>
    ${isOpen && html`<${Whole} topic=${topic} listed=${record} place=${record} canWrite=${canWrite} />`}
  </details>`;
}

function CopyDialog({ topic, chosen, onClose }) {
  const [state, setState] = useState({});
  const send = async (event) => {
    event.preventDefault();
    // The list shows the newest first, but the last copy of a key must be its newest record.
    const copies = oldestFirst(chosen).map(({ partition, offset }) => ({ topic, partition, offset }));
    setState({ isBusy: true });
    try {
      const written = await api('records/write', { topic: new FormData(event.target).get('topic'), partition: null, copies });
      setState({ done: `${counted(written.length, 'record')} produced` });
    } catch (error) {
      setState({ error: error.message });
    }
  };
  return html`<${Dialog} title="Resend ${counted(chosen.length, 'record')}" onClose=${onClose}>
    <form class="fields" onSubmit=${send}>
      <label>To topic <input name="topic" defaultValue=${topic} required /></label>
      <${Problem} text=${state.error} />
      ${state.done && html`<p class="good" role="status">${state.done}</p>`}
      <button class="main" disabled=${state.isBusy || state.done}>Send</button>
    </form>
  <//>`;
}

function Messages({ topic, fields, cluster }) {
  const [filter, setFilter] = useState({ search: fields.search ?? '', in: fields.in ?? '', partition: fields.partition ?? '', offset: '', before: '' });
  const [hasFilters, setFilters] = useState(false);
  const [typed, setTyped] = useState(filter.search);
  const [isLive, setLive] = useState(false);
  const [chosen, setChosen] = useState({});
  const [dialog, setDialog] = useState(null);
  const [error, setError] = useState(null);
  const list = useRecords(topic, filter, isLive);
  const canWrite = mayWrite(cluster);
  useEffect(() => {
    const timer = setTimeout(() => setFilter((old) => (old.search === typed ? old : { ...old, search: typed })), 300);
    return () => clearTimeout(timer);
  }, [typed]);
  const change = (name) => (event) => setFilter({ ...filter, [name]: event.target.value });
  const before = (event) => {
    const at = event.target.value ? new Date(event.target.value).getTime() : '';
    setFilter({ ...filter, before: at });
    setLive(false);
  };
  const get = (kind) => () => download(topic, list.records, kind).then(() => setError(null), (problem) => setError(problem.message));
  const many = list.records.filter((record) => chosen[placeOf(record)]);
  const words = ['consume', topic, '--last', String(PAGE)];
  const isDated = list.records.some((record) => time(record.timestamp_ms).includes(' '));
  return html`
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <input type="search" placeholder="Search ( / )" aria-label="Search records" value=${typed} onInput=${(event) => setTyped(event.target.value)} />
      <select aria-label="Where to search" value=${filter.in} onChange=${change('in')}>
        <option value="">everywhere</option><option value="value">in values</option><option value="key">in keys</option><option value="headers">in headers</option>
      </select>
      <button type="button" class="narrow" aria-expanded=${hasFilters} onClick=${() => setFilters(!hasFilters)}>Filters</button>
      <span class="right">
        ${many.length > 0 && html`<button type="button" onClick=${() => setDialog('copy')}>Resend ${many.length}…</button>`}
        ${canWrite && html`<button type="button" onClick=${() => setDialog('write')}>Produce…</button>`}
        <button type="button" disabled=${!list.records.length} onClick=${get('json')} title="Download the listed records">JSON</button>
        <button type="button" disabled=${!list.records.length} onClick=${get('csv')} title="Download the listed records">CSV</button>
      </span>
      <div class="filters" hidden=${!hasFilters}>
        <label><input type="checkbox" checked=${isLive} disabled=${filter.before !== '' || filter.offset !== ''} onChange=${(event) => setLive(event.target.checked)} />Live</label>
        <label>Partition <input class="short" inputmode="numeric" placeholder="all" defaultValue=${filter.partition} onChange=${change('partition')} /></label>
        ${filter.partition !== '' && html`<label>From offset <input class="short" inputmode="numeric" placeholder="end" defaultValue=${filter.offset} onChange=${(event) => { change('offset')(event); setLive(false); }} /></label>`}
        <label>Before <input type="datetime-local" step="1" onChange=${before} /></label>
      </div>
    </form>
    <${Problem} text=${list.error ?? error} />
    ${list.skipped > 0 && html`<p role="status">${counted(list.skipped, 'record')} arrived too fast to display.
      ${' '}<button type="button" onClick=${() => { setLive(false); list.reload(); }}>Pause and list all</button></p>`}
    <div class="rows ${canWrite ? 'can-choose' : ''} ${isDated ? 'dated' : ''}" hidden=${list.records.length === 0}>${list.records.map((record) => html`<${Row} key=${placeOf(record)} topic=${topic} record=${record} canWrite=${canWrite}
      isChosen=${Boolean(chosen[placeOf(record)])} choose=${() => setChosen((old) => ({ ...old, [placeOf(record)]: !old[placeOf(record)] }))} />`)}</div>
    <p class="foot" role="status">
      ${list.isBusy && html`${filter.search ? `Searched ${counted(list.scanned ?? 0, 'record')}${list.reached ? `, back to ${time(list.reached)}` : ''}` : 'Loading'}… <button type="button" onClick=${list.stop}>Stop</button>`}
      ${!list.isBusy && !list.isEnd && !list.error && html`<button type="button" onClick=${list.more}>Older records</button>`}
      ${!list.isBusy && list.isEnd && (list.records.length ? 'There are no older records.' : filter.search ? 'No record matches.' : 'There are no records.')}
    </p>
    <${Command} cluster=${cluster} words=${filter.search ? ['consume', topic, '--offset', 'start', '--grep', filter.search, '--exit-at-end'] : words} />
    ${dialog === 'write' && html`<${WriteDialog} topic=${topic} onClose=${() => setDialog(null)} />`}
    ${dialog === 'copy' && html`<${CopyDialog} topic=${topic} chosen=${many} onClose=${() => setDialog(null)} />`}`;
}

function Readers({ name }) {
  const { data, error } = useApi(`topic/groups?${query({ name })}`, 10000);
  const rows = data?.groups ?? [];
  return html`
    <h2>Consumer groups</h2>
    <${Problem} text=${error} />
    ${data && rows.length === 0 && html`<p>No group consumes this topic.</p>`}
    ${rows.length > 0 && html`<div class="scroll"><table>
      <thead><tr><th>Group</th><th class="wide">State</th><th class="number">Lag</th><th class="number">Time lag</th></tr></thead>
      <tbody>${rows.map((it) => html`<tr key=${it.name} class=${it.lag.lost_records ? 'bad' : ''}>
        <th scope="row"><a href="#/groups/${encodeURIComponent(it.name)}">${it.name || '(no name)'}</a></th>
        <td class="wide"><${State} of=${it.state} /></td><td class="number">${it.lag.is_partial && '≥ '}${count(it.lag.records)}</td><td class="number">${span(it.lag.age_ms)}</td>
      </tr>`)}</tbody>
    </table></div>`}
    ${data && !data.is_complete && html`<p>This list may be incomplete.</p>`}`;
}

const Settings = ({ of }) => html`<dl>${of.map((it) => html`<dt key=${it.name}><code>${it.name}</code></dt>
  <dd title=${it.value}><strong>${setting(it.name, it.value)}</strong>${it.value !== it.default && html` <small>${it.source === 'cluster' && 'inherited from the cluster; built-in '}default ${setting(it.name, it.default)}</small>`}
    <br /><small>${withCode(it.doc)}</small></dd>`)}</dl>`;

function Details({ name, loadedId, cluster }) {
  const { data, error, reload } = useApi(`topic?${query({ name })}`, 5000);
  if (!data) return html`<${Problem} text=${error} />`;
  const changed = data.settings.filter((setting) => setting.value !== setting.default);
  const isHidden = data.settings.length === 0;
  return html`
    ${cluster?.access === 'admin' && html`<${TopicActions} topic=${data} loadedId=${loadedId} cluster=${cluster} onChange=${reload} />`}
    <h2>Partitions</h2>
    <div class="scroll"><table>
      <thead><tr><th>Partition</th><th>Leader</th><th class="wide">Replicas</th><th title="In-sync replicas">ISR</th><th class="number wide">Start offset</th><th class="number">End offset</th></tr></thead>
      <tbody>${data.partitions.map((it, at) => html`<tr key=${at} class=${it.leader == null || it.isr.length < it.replicas.length ? 'bad' : ''}>
        <td>${at}</td><td>${it.leader ?? 'none'}</td><td class="wide">${it.replicas.join(', ')}</td><td>${it.isr.join(', ')}</td>
        <td class="number wide">${count(it.start)}</td><td class="number">${count(it.end)}</td>
      </tr>`)}</tbody>
    </table></div>
    <${Readers} name=${name} />
    <h2>Settings</h2>
    ${isHidden && html`<p>Viewing the settings requires the ACL <code>describe-configs</code> on this topic.</p>`}
    ${!isHidden && changed.length === 0 && html`<p>All settings have their default values.</p>`}
    <div class="card settings" hidden=${isHidden}>
      ${changed.length > 0 && html`<${Settings} of=${changed} />`}
      <details><summary>${changed.length ? 'Settings at their defaults' : 'Show defaults'}</summary>
        <${Settings} of=${data.settings.filter((one) => one.value === one.default)} /></details>
    </div>
    <${Command} cluster=${cluster} words=${['topic', 'describe', name, '--all']} />`;
}

export function Topic({ name, place, fields, cluster }) {
  const address = `#/topics/${encodeURIComponent(name)}`;
  const { data: figures } = useApi(`topics/figures?${query({ topics: name })}`, 5000);
  const loadedId = useLoadedId(name, cluster);
  const [first, offset] = place;
  const known = figures?.[name];
  const tab = (to, text) => html`<a href="${address}${to}" aria-current=${(['details', 'schemas', 'access'].includes(first) ? first : '') === to.slice(1) ? 'page' : null}>${text}</a>`;
  const hidesRecords = cluster?.access === 'overview';
  let view = html`<${Messages} topic=${name} fields=${fields} cluster=${cluster} />`;
  if (first === 'details') {
    view = html`<${Details} name=${name} loadedId=${loadedId} cluster=${cluster} />`;
  } else if (first === 'schemas') {
    view = html`<${SubjectList} topic=${name} cluster=${cluster} />`;
  } else if (first === 'access') {
    view = html`<${TopicAccess} topic=${name} cluster=${cluster} />`;
  } else if (!cluster) {
    view = null;
  } else if (hidesRecords) {
    view = html`<p>Browsing records is disabled. Start the broker with <code>--console read</code> to enable it.</p>`;
  } else if (offset !== undefined) {
    const at = { partition: Number(first), offset: Number(offset) };
    view = html`<${Whole} topic=${name} place=${at} canWrite=${mayWrite(cluster)} isAlone />
      <${Command} cluster=${cluster} words=${['consume', name, '-p', first, '--offset', offset, '-n', '1', '-o', 'json']} />`;
  }
  return html`
    <h1><a href="#/topics">Topics</a> / ${name}</h1>
    <p class="about">${known ? html`${counted(known.records, 'record')}, latest ${ago(known.newest_ms)}` : ' '}</p>
    <nav class="tabs">${tab('', 'Messages')} ${tab('/details', html`<span class="wide">Partitions and settings</span><span class="narrow">Details</span>`)} ${tab('/schemas', 'Schemas')} ${tab('/access', 'Access')}</nav>
    ${view}`;
}

// All topics. Ten thousand are quick: the page shows the first hundred that match, and asks for their figures only.

import { useMemo, useRef, useState } from './hooks.mjs';
import { query } from './address.js';
import { CreateDialog } from './administer.js';
import { ago, bytes, count, counted, setting } from './format.js';
import { SearchBox } from './lists.js';
import { Command, Status, html } from './parts.js';
import { useApi } from './requests.js';

const SHOWN_MAX = 100;

const ORDERS = {
  name: (left, right) => (left.name < right.name ? -1 : 1),
  partitions: (left, right) => right.partitions - left.partitions,
  size_bytes: (left, right) => right.size_bytes - left.size_bytes,
};

/** Records a second, from the last two answers. */
function useRates(figures) {
  const last = useRef({});
  return useMemo(() => {
    const now = Date.now();
    const rates = {};
    for (const [name, { written }] of Object.entries(figures ?? {})) {
      const before = last.current[name];
      if (before) rates[name] = Math.max(0, ((written - before.written) * 1000) / Math.max(1, now - before.at));
      last.current[name] = { at: now, written };
    }
    return rates;
  }, [figures]);
}

export function Topics({ search = '', cluster }) {
  const [order, setOrder] = useState('name');
  const [hasInternal, setInternal] = useState(false);
  const [isCreating, setCreating] = useState(false);
  const polled = useApi('topics', 15000);
  const { data: topics, reload } = polled;
  const matching = useMemo(() => {
    const wanted = search.toLowerCase();
    const matches = (topic) => (hasInternal || !topic.is_internal) && topic.name.toLowerCase().includes(wanted);
    return (topics ?? []).filter(matches).sort(ORDERS[order]);
  }, [topics, search, order, hasInternal]);
  const shown = matching.slice(0, SHOWN_MAX);
  const names = shown.map((topic) => topic.name).join(',');
  const { current: figures } = useApi(names && `topics/figures?${query({ topics: names })}`, 5000);
  const rates = useRates(figures);
  const head = (key, title, kind = 'number') => html`<th class=${kind} aria-sort=${order === key ? (key === 'name' ? 'ascending' : 'descending') : null}>
    <button type="button" onClick=${() => setOrder(key)}>${title}</button>
  </th>`;
  return html`
    <div class="title">
      <h1>Topics</h1>
      ${cluster?.offers.create_topic && html`<button type="button" onClick=${() => setCreating(true)}>Create topic…</button>`}
    </div>
    <${Status} of=${polled} />
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <${SearchBox} label="Search topics" search=${search} />
      <label><input type="checkbox" checked=${hasInternal} onChange=${(event) => setInternal(event.target.checked)} />Show internal topics</label>
      <span class="right count">${topics ? counted(matching.length, 'topic') : 'Loading…'}</span>
    </form>
    <div class="scroll"><table>
      <thead><tr>
        ${head('name', 'Topic', '')}${head('partitions', 'Partitions', 'number wide')}
        <th class="number">Records</th><th class="number wide">Records/s</th><th class="number wide">Last record</th>
        <th class="number wide">Retention</th>${head('size_bytes', 'Size')}
      </tr></thead>
      <tbody>${shown.map((topic) => {
        const known = figures?.[topic.name];
        return html`<tr key=${topic.name} class=${topic.without_leader ? 'bad' : ''}>
          <th scope="row"><a href="#/topics/${encodeURIComponent(topic.name)}">${topic.name}</a>
            ${topic.without_leader > 0 && html` <small>${counted(topic.without_leader, 'partition')} without a leader</small>`}</th>
          <td class="number wide">${count(topic.partitions)}${topic.replicas > 1 && html` <small>× ${topic.replicas}</small>`}</td>
          <td class="number">${count(known?.records)}</td>
          <td class="number wide">${count(rates[topic.name])}</td>
          <td class="number wide">${ago(known?.newest_ms)}</td>
          <td class="number wide">${topic.retention === null ? '–' : setting('retention_ms', topic.retention)}</td>
          <td class="number">${bytes(topic.size_bytes)}</td>
        </tr>`;
      })}</tbody>
    </table></div>
    ${matching.length > SHOWN_MAX && html`<p>Showing the first ${SHOWN_MAX} topics. Search by name to find others.</p>`}
    <${Command} cluster=${cluster} words=${search ? ['topic', 'list', `*${search}*`] : ['topic', 'list']} />
    ${isCreating && html`<${CreateDialog} cluster=${cluster} onClose=${() => { setCreating(false); reload(); }} />`}`;
}

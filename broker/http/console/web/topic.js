// A topic's page: its tabs, and its partitions, groups and settings.

import { useRef } from './hooks.mjs';
import { TopicAccess } from './access.js';
import { query } from './address.js';
import { TopicActions } from './administer.js';
import { ago, count, counted, setting, span } from './format.js';
import { State } from './groups.js';
import { Messages } from './messages.js';
import { Command, Problem, Status, html, withCode } from './parts.js';
import { Whole } from './record.js';
import { useApi } from './requests.js';
import { SubjectList } from './schemas.js';

function Readers({ name }) {
  const polled = useApi(`topic/groups?${query({ name })}`, 10000);
  const { data } = polled;
  const rows = data?.groups ?? [];
  return html`
    <h2>Consumer groups</h2>
    <${Status} of=${polled} />
    ${data?.is_complete && rows.length === 0 && html`<p>No group consumes this topic.</p>`}
    ${rows.length > 0 && html`<div class="scroll"><table>
      <thead><tr><th>Group</th><th class="wide">State</th><th class="number">Lag</th><th class="number">Time lag</th></tr></thead>
      <tbody>${rows.map((it) => html`<tr key=${it.name} class=${it.lag.lost_records ? 'bad' : ''}>
        <th scope="row"><a href="#/groups/${encodeURIComponent(it.name)}">${it.name || '(no name)'}</a></th>
        <td class="wide"><${State} of=${it.state} /></td><td class="number">${it.lag.is_partial && '≥ '}${count(it.lag.records)}</td><td class="number">${span(it.lag.age_ms)}</td>
      </tr>`)}</tbody>
    </table></div>`}
    ${data && !data.is_complete && html`<p>This list may be incomplete.</p>`}`;
}

/** Where a value comes from, and which default it replaces. `defaults` are those of the cluster, if the user may see them. */
function origin({ name, source, default: builtIn }, defaults) {
  if (source === 'default') return null;
  if (source === 'replicas') return 'a majority of the original replicas';
  if (source === 'cluster') return `inherited from the cluster; built-in default ${setting(name, builtIn)}`;
  return defaults ? `default ${setting(name, defaults[name] ?? builtIn)}` : `built-in default ${setting(name, builtIn)}`;
}

const SettingList = ({ of, defaults }) => html`<dl>${of.map((it) => html`<dt key=${it.name}><code>${it.name}</code></dt>
  <dd title=${it.value}><strong>${setting(it.name, it.value)}</strong> <small>${origin(it, defaults)}</small>
    <br /><small>${withCode(it.doc)}</small></dd>`)}</dl>`;

function Settings({ of: { settings, cluster_defaults: defaults } }) {
  if (settings.length === 0) return html`<p>Viewing the settings requires the ACL <code>describe-configs</code> on this topic.</p>`;
  const changed = settings.filter((it) => it.source !== 'default');
  return html`
    ${changed.length === 0 && html`<p>All settings have their default values.</p>`}
    <div class="card settings">
      ${changed.length > 0 && html`<${SettingList} of=${changed} defaults=${defaults} />`}
      <details><summary>${changed.length ? 'Settings at their defaults' : 'Show defaults'}</summary>
        <${SettingList} of=${settings.filter((it) => it.source === 'default')} /></details>
    </div>`;
}

const Details = ({ data, cluster }) => html`
  <h2>Partitions</h2>
  <div class="scroll"><table>
    <thead><tr><th>Partition</th><th>Leader</th><th class="wide">Replicas</th><th title="In-sync replicas">ISR</th><th class="number wide">Start offset</th><th class="number">End offset</th></tr></thead>
    <tbody>${data.partitions.map((it, at) => html`<tr key=${at} class=${it.leader == null || it.isr.length < it.replicas.length ? 'bad' : ''}>
      <td>${at}</td><td>${it.leader ?? 'none'}</td><td class="wide">${it.replicas.join(', ')}</td><td>${it.isr.join(', ')}</td>
      <td class="number wide">${count(it.start)}</td><td class="number">${count(it.end)}</td>
    </tr>`)}</tbody>
  </table></div>
  <${Readers} name=${data.name} />
  <h2>Settings</h2>
  <${Settings} of=${data} />
  <${Command} cluster=${cluster} words=${['topic', 'describe', data.name, '--all']} />`;

/** The tab with the list of records, or with the one at `place`. */
function Records({ name, described, place: [partition, offset], fields, cluster }) {
  if (cluster.access === 'overview') {
    return html`<p>Browsing records is disabled. Start the broker with <code>--console read</code> to enable it.</p>`;
  }
  if (offset === undefined) return html`<${Messages} topic=${name} described=${described} fields=${fields} cluster=${cluster} />`;
  if (!/^\d{1,9}\/\d{1,15}$/.test(`${partition}/${offset}`)) return html`<${Problem} text="A record's address ends with its partition and offset, such as /0/17." />`;
  return html`<${Whole} key="${partition}/${offset}" topic=${name} place=${{ partition: Number(partition), offset: Number(offset) }} cluster=${cluster} isAlone />
    <${Command} cluster=${cluster} words=${['consume', name, '-p', partition, '--offset', offset, '-n', '1', '-o', 'json']} />`;
}

export function Topic({ name, place, fields, cluster }) {
  const current = ['details', 'schemas', 'access'].includes(place[0]) ? place[0] : '';
  // Subjects and ACLs can exist without their topic.
  const needsTopic = ['', 'details'].includes(current);
  const polled = useApi(needsTopic && `topic?${query({ name })}`, 5000);
  const { data: described, isRefusal, reload } = polled;
  const known = useApi(`topics/figures?${query({ topics: name })}`, 5000).current?.[name];
  const loadedId = useRef();
  loadedId.current ??= described?.id;
  // The records of a newer topic with this name are another list.
  const successor = described?.id === loadedId.current ? undefined : described?.id;
  const address = `#/topics/${encodeURIComponent(name)}`;
  const tab = (to, text) => html`<a href=${to ? `${address}/${to}` : address} aria-current=${to === current ? 'page' : null}>${text}</a>`;
  return html`
    <h1><a href="#/topics">Topics</a> / ${name}</h1>
    <p class="about">${known && !isRefusal ? html`${counted(known.records, 'record')}, latest ${ago(known.newest_ms)}` : ' '}</p>
    <nav class="tabs">${tab('', 'Messages')} ${tab('details', html`<span class="wide">Partitions and settings</span><span class="narrow">Details</span>`)} ${tab('schemas', 'Schemas')} ${tab('access', 'Access')}</nav>
    ${needsTopic && html`<${Status} of=${polled} />`}
    ${current === '' && cluster && !isRefusal && html`<${Records} key=${successor} ...${{ name, described, place, fields, cluster }} />`}
    ${current === 'details' && html`<${TopicActions} topic=${described} loadedId=${loadedId.current} cluster=${cluster} onChange=${reload} />`}
    ${current === 'details' && described && html`<${Details} data=${described} cluster=${cluster} />`}
    ${current === 'schemas' && html`<${SubjectList} topic=${name} search=${fields.search} cluster=${cluster} />`}
    ${current === 'access' && html`<${TopicAccess} topic=${name} cluster=${cluster} />`}`;
}

// The dialogs that create, change and delete topics. Each shows the effects and warnings before it changes anything.

import { useState } from './hooks.mjs';
import { query } from './address.js';
import { ChangeDialog, Warnings } from './changes.js';
import { counted, setting } from './format.js';
import { operand } from './lists.js';
import { Problem, html, withCode } from './parts.js';
import { useApi } from './requests.js';

/** A name that may wrap after its underscores and dots. */
const breakable = (name) => name.split(/(?<=[_.])/).map((word) => html`${word}<wbr />`);

function Plan({ changes, warnings, needs_consent: needsConsent }) {
  const hasBefore = changes.some((it) => it.before !== '-');
  const cell = (it, value) => html`<td title=${value}>${setting(it.setting, value)}</td>`;
  return html`${changes.length === 0 ? html`<p>No value changes.</p>` : html`<div class="scroll"><table class="words" aria-label="Preview">
    <thead><tr><th>Setting</th>${hasBefore && html`<th>Before</th>`}<th>${hasBefore ? 'After' : 'Value'}</th></tr></thead>
    <tbody>${changes.map((it) => html`<tr key=${it.setting}>
      <th scope="row"><code>${breakable(it.setting)}</code></th>${hasBefore && cell(it, it.before)}${cell(it, it.after)}
    </tr>`)}</tbody>
  </table></div>`}<${Warnings} of=${warnings} />
  ${needsConsent && html`<p class="problem"><strong>This affects records that the topic has now, and cannot be undone.</strong></p>`}`;
}

/** The broker makes a change only if the plan that the user has seen is still true. */
const PREVIEW = {
  confirms: (plan) => ({ confirmed: plan }),
  show: (plan) => html`<${Plan} ...${plan} />`,
  isDangerous: (plan) => plan.needs_consent,
};

const RETENTION = 'retention_ms';

/** The setting that most users want. An empty field stands for the default. */
const Retention = ({ value, setValue }) => html`<label>Retention
  <input placeholder="default; or for example 12h, 30d, unlimited" autocapitalize="none" ...${bind(value, setValue)} /></label>`;

/** Edits rows of `{ name, value }`. The row of a setting that the topic has already also has `original`, and maybe `isReset`. */
function SettingsEditor({ rows, setRows }) {
  const { data: known = [] } = useApi('topic/known-settings');
  const entry = (row, at) => {
    const edit = (fields) => setRows(rows.with(at, { ...row, ...fields }));
    const isOwn = row.original !== undefined;
    const doc = known.find((it) => it.name === row.name)?.doc;
    const readable = setting(row.name, row.value);
    return html`<div class="entry">
      ${isOwn ? html`<code>${row.name}</code>` : html`<input list="known-settings" aria-label="Name of the setting" placeholder="name" required
        autocapitalize="none" value=${row.name} onInput=${(event) => edit({ name: event.target.value.trim() })} />`}
      <input aria-label="Value of ${row.name}" placeholder="value" autocapitalize="none" disabled=${row.isReset}
        value=${row.value} onInput=${(event) => edit({ value: event.target.value })} />
      ${isOwn ? html`<button type="button" aria-label="${row.isReset ? 'Keep' : 'Reset'} ${row.name}" onClick=${() => edit({ isReset: !row.isReset })}>${row.isReset ? 'Keep' : 'Reset'}</button>`
        : html`<button type="button" aria-label="Remove ${row.name}" onClick=${() => setRows(rows.toSpliced(at, 1))}>Remove</button>`}
      ${doc && html`<small>${readable !== row.value && html`<strong>${readable}.</strong> `}${withCode(doc)}</small>`}
    </div>`;
  };
  return html`<fieldset class="editor"><legend>Settings</legend>
    ${rows.map(entry)}
    <button type="button" onClick=${() => setRows([...rows, { name: '', value: '' }])}>Add a setting</button>
    <datalist id="known-settings">${known.map((it) => html`<option key=${it.name} value=${it.name} />`)}</datalist>
  </fieldset>`;
}

/** The rows that the user has edited or added, as `name=value`. */
const edited = (rows) => rows.filter((row) => !row.isReset && row.value !== row.original).map((row) => `${row.name}=${row.value}`);

/** A flag for each value that is not empty. */
const flags = (flag, values) => values.filter(Boolean).flatMap((value) => [flag, value]);

const bind = (value, setValue) => ({ value, onInput: (event) => setValue(event.target.value) });

export function CreateDialog({ cluster, onClose }) {
  const [name, setName] = useState('');
  const [partitions, setPartitions] = useState('');
  const [replicas, setReplicas] = useState('');
  const [rows, setRows] = useState([]);
  const [retention, setRetention] = useState('');
  const set = edited([{ name: RETENTION, value: retention.trim(), original: '' }, ...rows]);
  const request = { name, partitions: partitions ? Number(partitions) : null, replication_factor: replicas ? Number(replicas) : null, set };
  const words = ['topic', 'create', ...flags('--partitions', [partitions]), ...flags('--replication-factor', [replicas]), ...flags('--set', set), ...operand(name || 'TOPIC')];
  const done = () => html`Created <a href="#/topics/${encodeURIComponent(name)}/details">${name}</a>.`;
  return html`<${ChangeDialog} title="Create a topic" path="topic/create" verb="Create" preview=${PREVIEW} ...${{ request, words, done, cluster, onClose }}>
    <label>Name <input required autofocus autocapitalize="none" ...${bind(name, setName)} /></label>
    <div class="pair">
      <label>Partitions <input type="number" min="1" max="4294967295" placeholder="default" ...${bind(partitions, setPartitions)} /></label>
      <label>Replicas <input type="number" min="1" max="65535" placeholder="default" ...${bind(replicas, setReplicas)} /></label>
    </div>
    <${Retention} value=${retention} setValue=${setRetention} />
    <${SettingsEditor} rows=${rows} setRows=${setRows} />
  <//>`;
}

function AlterDialog({ topic, described, cluster, onClose }) {
  const own = described.settings.filter((it) => it.source === 'topic');
  const [rows, setRows] = useState(own.filter((it) => it.name !== RETENTION).map(({ name, value }) => ({ name, value, original: value })));
  const original = setting(RETENTION, own.find((it) => it.name === RETENTION)?.value ?? '').replaceAll(' ', '');
  const [retention, setRetention] = useState(original);
  const all = [{ name: RETENTION, value: retention.trim(), original, isReset: original !== '' && retention.trim() === '' }, ...rows];
  const request = { topic, set: edited(all), unset: all.filter((row) => row.isReset).map((row) => row.name) };
  const words = ['topic', 'alter', ...flags('--set', request.set), ...flags('--unset', request.unset), ...operand(topic.name)];
  return html`<${ChangeDialog} title="Change settings of ${topic.name}" path="topic/alter" verb="Apply" done=${() => 'The settings were changed.'}
    preview=${PREVIEW} ...${{ request, words, cluster, onClose }}>
    <${Retention} value=${retention} setValue=${setRetention} />
    <${SettingsEditor} rows=${rows} setRows=${setRows} />
  <//>`;
}

function PartitionsDialog({ topic, described, cluster, onClose }) {
  const [total, setTotal] = useState(String(described.partitions.length + 1));
  const request = { topic, total: Number(total) };
  const words = ['topic', 'add-partitions', '--total', total, ...operand(topic.name)];
  return html`<${ChangeDialog} title="Add partitions to ${topic.name}" path="topic/add-partitions" verb="Add partitions" done=${() => 'The partitions were added.'}
    preview=${PREVIEW} ...${{ request, words, cluster, onClose }}>
    <p>The topic has ${counted(described.partitions.length, 'partition')}. Partitions cannot be removed later.</p>
    <label>New total <input type="number" min="1" max="4294967295" required autofocus ...${bind(total, setTotal)} /></label>
  <//>`;
}

function DeleteDialog({ topic, cluster, onClose }) {
  const [typed, setTyped] = useState('');
  const { data: loss, error } = useApi(`topic/loss?${query(topic)}`);
  // A topic that cannot be described can still be deleted.
  const isReady = typed === topic.name && Boolean(loss ?? error);
  const records = loss?.records == null ? 'an unknown number of records' : counted(loss.records, 'record');
  const done = () => html`The topic was deleted. <a href="#/topics">Show all topics</a>`;
  const close = (isDone) => {
    if (isDone) location.hash = '#/topics';
    else onClose();
  };
  return html`<${ChangeDialog} title="Delete ${topic.name}" path="topic/delete" verb="Delete topic" request=${{ topic, typed_name: typed }}
    words=${['topic', 'delete', ...operand(topic.name)]} isDangerous onClose=${close} ...${{ isReady, done, cluster }}>
    <p>This permanently deletes the topic${loss ? html`, with <strong>${records}</strong> in ${counted(loss.partitions, 'partition')}` : ' and all its records'}.</p>
    <${Warnings} of=${loss?.warnings ?? (error ? [`what it holds is unknown: ${error}`] : [])} />
    <label>Type the topic's name to confirm <input autofocus autocomplete="off" autocapitalize="none" ...${bind(typed, setTyped)} /></label>
  <//>`;
}

/**
 * The buttons on a topic's page. `topic` is its latest description, if it still exists. Changes name `loadedId`, which it had when
 * the page was opened, so they spare a newer topic of that name. An open dialog outlives the topic, and can show its outcome.
 */
export function TopicActions({ topic, loadedId, cluster, onChange }) {
  const [{ Open, described }, setDialog] = useState({});
  const isReplaced = Boolean(topic) && topic.id !== loadedId;
  const button = (offer, Open, text, kind) => topic?.offers[offer]
    && html`<button type="button" class=${kind} disabled=${isReplaced} onClick=${() => setDialog({ Open, described: topic })}>${text}</button>`;
  return html`
    <${Problem} text=${isReplaced && 'This topic was deleted and created again since the page was loaded. Reload the page to change the new topic.'} />
    <div class="tools">
      ${button('configure', AlterDialog, 'Change settings…')}
      ${button('add_partitions', PartitionsDialog, 'Add partitions…')}
      ${button('delete', DeleteDialog, 'Delete…', 'danger')}
    </div>
    ${Open && html`<${Open} topic=${{ name: described.name, id: loadedId }} described=${described} cluster=${cluster} onClose=${() => { setDialog({}); onChange(); }} />`}`;
}

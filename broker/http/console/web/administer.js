// The dialogs that create, change and delete topics. Each shows the effects and warnings before it changes anything.

import { useEffect, useRef, useState } from './hooks.mjs';
import { counted, setting } from './format.js';
import { operand } from './lists.js';
import { Command, Dialog, Problem, api, html, query, useApi, withCode } from './parts.js';

/** A ref with the id that the topic had when its page was opened. Changes name it, so they spare a newer topic of that name. */
export function useLoadedId(name, cluster) {
  const id = useRef();
  const { data } = useApi(cluster?.access === 'admin' && `topic?${query({ name })}`);
  id.current ??= data?.id;
  return id;
}

/** For a broker that hangs. One that works reports its own timeout before this. */
const RESPONSE_TIMEOUT_MS = 30_000;

/** Posts a change. Returns `{ isDone }`, `{ error }` if it was refused, or `{ unknown }` if it may have been made. */
async function apply(path, request) {
  try {
    await api(path, request, AbortSignal.timeout(RESPONSE_TIMEOUT_MS));
    return { isDone: true };
  } catch (error) {
    return error.isRefusal ? { error: error.message } : { unknown: error.message };
  }
}

const Warnings = ({ of }) => html`<ul class="problems" aria-label="Warnings">
  ${of.map((text) => html`<li class="warning" key=${text}><strong>Warning:</strong> ${withCode(text)}.</li>`)}</ul>`;

/** Names the cluster in a confirmation. */
export const Affected = ({ cluster }) => html`<p>This affects cluster <code>${cluster?.id}</code> at <code>${location.host}</code>.</p>`;

const Failed = ({ error, unknown }) => html`<${Problem} text=${error && withCode(error)} />
  ${unknown && html`<p class="problem warning" role="alert"><strong>The outcome is unknown:</strong> ${unknown}.
    ${' '}The change may have been made, or may still take effect. Check the topic before you try again.</p>`}`;

function Plan({ changes, warnings, needs_consent: needsConsent }) {
  const hasBefore = changes.some((it) => it.before !== '-');
  const cell = (it, value) => html`<td title=${value}>${setting(it.setting, value)}</td>`;
  return html`${changes.length === 0 ? html`<p>No value changes.</p>` : html`<div class="scroll"><table aria-label="Preview">
    <thead><tr><th>Setting</th>${hasBefore && html`<th>Before</th>`}<th>${hasBefore ? 'After' : 'Value'}</th></tr></thead>
    <tbody>${changes.map((it) => html`<tr key=${it.setting}>
      <th scope="row"><code>${it.setting}</code></th>${hasBefore && cell(it, it.before)}${cell(it, it.after)}
    </tr>`)}</tbody>
  </table></div>`}<${Warnings} of=${warnings} />
  ${needsConsent && html`<p class="problem"><strong>This affects records that the topic has now, and cannot be undone.</strong></p>`}`;
}

/** A form whose first submission previews `request`, and whose second applies it. An edit discards the preview. */
function ChangeDialog({ title, path, request, words, verb, done, cluster, onClose, children }) {
  const [state, setState] = useState({});
  const text = JSON.stringify(request);
  const { plan, isBusy, isDone } = state;
  const isPlanned = plan && state.text === text;
  // In a long form, the warnings and errors above the button would otherwise be out of sight.
  const end = useRef();
  useEffect(() => { if (plan || state.error || state.unknown) end.current?.scrollIntoView({ block: 'nearest' }); }, [state]);
  const submit = async (event) => {
    event.preventDefault();
    if (isBusy || isDone) return;
    if (isPlanned) {
      setState({ plan, text, isBusy: true });
      setState({ ...await apply(path, { ...request, confirmed: plan }), done });
    } else {
      setState({ isBusy: true });
      setState(await api(path, request).then((plan) => ({ plan, text }), (error) => ({ error: error.message })));
    }
  };
  // The button that applies is a new element, and ignores a double click, so that the preview is not skipped by accident.
  const button = html`<button class=${isPlanned && plan.needs_consent ? 'main danger' : 'main'} ref=${end} key=${Boolean(isPlanned)} disabled=${isBusy}
    onClick=${(event) => event.detail > 1 && event.preventDefault()}>${isPlanned ? verb : 'Preview'}</button>`;
  return html`<${Dialog} title=${title} onClose=${onClose}>
    ${isDone ? html`<p class="good" role="status">${state.done}</p>` : html`<form class="fields" onSubmit=${submit} aria-busy=${Boolean(isBusy)}
      onKeyDown=${(event) => event.repeat && event.key === 'Enter' && event.preventDefault()}>
      ${children}
      ${isPlanned && html`<${Plan} ...${plan} />`}
      ${isPlanned && html`<${Affected} cluster=${cluster} />`}
      <${Failed} ...${state} />
      ${button}
      <${Command} cluster=${cluster} words=${words} />
    </form>`}
  <//>`;
}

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
  const set = edited(rows);
  const request = { name, partitions: partitions ? Number(partitions) : null, replication_factor: replicas ? Number(replicas) : null, set };
  const words = ['topic', 'create', ...flags('--partitions', [partitions]), ...flags('--replication-factor', [replicas]), ...flags('--set', set), ...operand(name || 'TOPIC')];
  const done = html`Created <a href="#/topics/${encodeURIComponent(name)}/details">${name}</a>.`;
  return html`<${ChangeDialog} title="Create a topic" path="topic/create" verb="Create" ...${{ request, words, done, cluster, onClose }}>
    <label>Name <input required autofocus autocapitalize="none" ...${bind(name, setName)} /></label>
    <div class="pair">
      <label>Partitions <input type="number" min="1" max="4294967295" placeholder="default" ...${bind(partitions, setPartitions)} /></label>
      <label>Replicas <input type="number" min="1" max="65535" placeholder="default" ...${bind(replicas, setReplicas)} /></label>
    </div>
    <${SettingsEditor} rows=${rows} setRows=${setRows} />
  <//>`;
}

function AlterDialog({ topic, described, cluster, onClose }) {
  const own = described.settings.filter((it) => it.source === 'topic');
  const [rows, setRows] = useState(own.map(({ name, value }) => ({ name, value, original: value })));
  const request = { topic, set: edited(rows), unset: rows.filter((row) => row.isReset).map((row) => row.name) };
  const words = ['topic', 'alter', ...flags('--set', request.set), ...flags('--unset', request.unset), ...operand(topic.name)];
  return html`<${ChangeDialog} title="Change settings of ${topic.name}" path="topic/alter" verb="Apply" done="The settings were changed."
    ...${{ request, words, cluster, onClose }}>
    <${SettingsEditor} rows=${rows} setRows=${setRows} />
  <//>`;
}

function PartitionsDialog({ topic, described, cluster, onClose }) {
  const [total, setTotal] = useState(String(described.partitions.length + 1));
  const request = { topic, total: Number(total) };
  const words = ['topic', 'add-partitions', '--total', total, ...operand(topic.name)];
  return html`<${ChangeDialog} title="Add partitions to ${topic.name}" path="topic/add-partitions" verb="Add partitions" done="The partitions were added."
    ...${{ request, words, cluster, onClose }}>
    <p>The topic has ${counted(described.partitions.length, 'partition')}. Partitions cannot be removed later.</p>
    <label>New total <input type="number" min="1" max="4294967295" required autofocus ...${bind(total, setTotal)} /></label>
  <//>`;
}

function DeleteDialog({ topic, cluster, onClose }) {
  const [typed, setTyped] = useState('');
  const [state, setState] = useState({});
  const { data: loss, error } = useApi(`topic/loss?${query(topic)}`);
  // A topic that cannot be described can still be deleted.
  const isReady = typed === topic.name && Boolean(loss ?? error) && !state.isBusy;
  const submit = async (event) => {
    event.preventDefault();
    if (!isReady) return;
    setState({ isBusy: true });
    setState(await apply('topic/delete', { topic, typed_name: typed }));
  };
  const leave = () => { location.hash = '#/topics'; };
  const records = loss?.records == null ? 'an unknown number of records' : counted(loss.records, 'record');
  return html`<${Dialog} title="Delete ${topic.name}" onClose=${state.isDone ? leave : onClose}>
    ${state.isDone ? html`<p class="good" role="status">The topic was deleted. <a href="#/topics">Show all topics</a></p>`
      : html`<form class="fields" onSubmit=${submit} aria-busy=${Boolean(state.isBusy)}>
      <p>This permanently deletes the topic${loss ? html`, with <strong>${records}</strong> in ${counted(loss.partitions, 'partition')}` : ' and all its records'}.</p>
      ${loss && html`<${Warnings} of=${loss.warnings} />`}
      <${Affected} cluster=${cluster} />
      <label>Type the topic's name to confirm <input autofocus autocomplete="off" autocapitalize="none" ...${bind(typed, setTyped)} /></label>
      <${Failed} error=${state.unknown ? null : state.error ?? error} unknown=${state.unknown} />
      <button class="main danger" disabled=${!isReady}>Delete topic</button>
      <${Command} cluster=${cluster} words=${['topic', 'delete', ...operand(topic.name)]} />
    </form>`}
  <//>`;
}

/** The buttons on a topic's page. `topic` is its latest description, and `loadedId` comes from `useLoadedId`. */
export function TopicActions({ topic, loadedId, cluster, onChange }) {
  const [{ Open }, setDialog] = useState({});
  loadedId.current ??= topic.id;
  const isReplaced = loadedId.current !== topic.id;
  const button = (Open, text, kind) => html`<button type="button" class=${kind} disabled=${isReplaced} onClick=${() => setDialog({ Open })}>${text}</button>`;
  return html`
    <${Problem} text=${isReplaced && 'This topic was deleted and created again since the page was loaded. Reload the page to change the new topic.'} />
    <div class="tools">${button(AlterDialog, 'Change settings…')}${button(PartitionsDialog, 'Add partitions…')}${button(DeleteDialog, 'Delete…', 'danger')}</div>
    ${Open && html`<${Open} topic=${{ name: topic.name, id: loadedId.current }} described=${topic} cluster=${cluster} onClose=${() => { setDialog({}); onChange(); }} />`}`;
}

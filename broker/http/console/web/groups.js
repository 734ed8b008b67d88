// Consumer groups, their lag, and the dialog that resets their offsets.

import { useMemo, useRef, useState } from './hooks.mjs';
import { query } from './address.js';
import { ChangeDialog, DRY_RUN } from './changes.js';
import { ago, count, counted, span, time } from './format.js';
import { SearchBox } from './lists.js';
import { Command, Curve, Notes, Status, html } from './parts.js';
import { Queue } from './queues.js';
import { useApi } from './requests.js';

const SHOWN_MAX = 200;

/** Lost records first, then the most seconds behind. */
const worst = (left, right) =>
  (right.lag?.lost_records ?? 0) - (left.lag?.lost_records ?? 0) ||
  (right.lag?.age_ms ?? 0) - (left.lag?.age_ms ?? 0) ||
  (right.lag?.records ?? 0) - (left.lag?.records ?? 0) ||
  (left.name < right.name ? -1 : 1);

/** Whether the unread records of each group have become more or fewer since the last answer. */
function useTrends(groups) {
  const last = useRef({ unread: {}, trends: {} });
  return useMemo(() => {
    const unread = Object.fromEntries((groups ?? []).map((group) => [group.name, group.lag?.records]));
    const before = last.current.unread;
    const trends = Object.fromEntries(Object.entries(unread).map(([name, now]) => [name, Math.sign(now - before[name]) || 0]));
    last.current = { unread, trends };
    return trends;
  }, [groups]);
}

const TRENDS = { '-1': ['shrinks', '↓', 'lag is decreasing'], 0: ['', '', undefined], 1: ['grows', '↑', 'lag is increasing'] };

function Trend({ of }) {
  const [tone, arrow, title] = TRENDS[of ?? 0];
  return html`<span class="trend ${tone}" title=${title}>${arrow}</span>`;
}

/** Where a group stands: one without members is "empty", which reads as if it had no records. */
export const State = ({ of }) => html`<span class="pill ${of === 'stable' ? 'good' : ''}">${of === 'empty' ? 'no members' : of}</span>`;

export function Groups({ search = '', cluster }) {
  const polled = useApi('groups', 3000);
  const { data } = polled;
  const groups = useMemo(
    () => (data?.groups ?? []).filter((group) => group.name.toLowerCase().includes(search.toLowerCase())).sort(worst),
    [data, search],
  );
  const trends = useTrends(data?.groups);
  return html`
    <h1>Groups</h1>
    <${Status} of=${polled} />
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <${SearchBox} label="Search groups" search=${search} />
      <span class="right count">${data ? counted(groups.length, 'group') : 'Loading…'}${data && !data.is_complete && ', some coordinators are not responding'}</span>
    </form>
    <div class="scroll"><table>
      <thead><tr><th>Group</th><th class="wide">State</th><th class="number wide">Members</th><th class="number">Lag<span class="trend"></span></th><th class="number">Time lag</th><th class="number wide" title="Time until retention deletes the oldest unconsumed record">Expires in</th></tr></thead>
      <tbody>${groups.slice(0, SHOWN_MAX).map((group) => html`<tr key=${group.name} class=${group.lag?.lost_records ? 'bad' : ''}>
        <th scope="row"><a href="#/groups/${encodeURIComponent(group.name)}">${group.name || '(no name)'}</a>
          ${group.lag?.lost_records > 0 && html` <small>${counted(group.lag.lost_records, 'record')} deleted before consumption</small>`}</th>
        <td class="wide"><${State} of=${group.state} /></td>
        <td class="number wide">${count(group.members)}</td>
        <td class="number">${group.lag?.is_partial && '≥ '}${count(group.lag?.records)}<${Trend} of=${trends[group.name]} /></td>
        <td class="number">${span(group.lag?.age_ms)}</td>
        <td class="number wide">${span(group.lag?.deleted_in_ms)}</td>
      </tr>`)}</tbody>
    </table></div>
    ${groups.length > SHOWN_MAX && html`<p>Showing the ${SHOWN_MAX} groups with the highest lag. Search by name to find others.</p>`}
    <${Command} cluster=${cluster} words=${['group', 'list']} />`;
}

function Changes({ changes }) {
  return html`<div class="scroll"><table>
    <thead><tr><th>Topic</th><th class="number">Partition</th><th class="number">Before</th><th class="number">After</th><th class="number">Records</th></tr></thead>
    <tbody>${changes.map((it) => html`<tr key=${`${it.topic}/${it.partition}`}>
      <td>${it.topic}</td><td class="number">${it.partition}</td><td class="number">${it.before ?? 'none'}</td><td class="number">${it.after ?? 'none'}</td>
      <td class="number">${it.before == null || it.after == null ? '' : `${it.after > it.before ? '+' : ''}${count(it.after - it.before)}`}</td>
    </tr>`)}</tbody>
  </table></div>`;
}

const isEmpty = ({ changes }) => changes.every((it) => it.before === it.after);

/** A reset that changes nothing cannot be applied: it would hide the last real one in the history. */
const RESET_PREVIEW = {
  ...DRY_RUN,
  isEmpty,
  show: (plan) => html`<${Changes} changes=${plan.changes} />${isEmpty(plan) && html`<p>The group is at these offsets already.</p>`}`,
};

function SeekDialog({ group, topics, cluster, onClose }) {
  const [chosen, setChosen] = useState(topics);
  const [to, setTo] = useState('earliest');
  const [at, setAt] = useState('');
  const request = { group, topics: chosen, to: to === 'time' ? { timestamp_ms: new Date(at).getTime() } : to };
  const toggle = (topic) => setChosen(chosen.includes(topic) ? chosen.filter((one) => one !== topic) : [...chosen, topic]);
  const done = ({ changes }) => html`<${Changes} changes=${changes} /><p>Done. To revert, click “Undo” under “Offset resets”.</p>`;
  return html`<${ChangeDialog} title="Reset offsets of ${group}" path="group/seek" verb="Apply" preview=${RESET_PREVIEW}
    isReady=${chosen.length > 0} ...${{ request, done, cluster, onClose }}>
    <fieldset><legend>Topics</legend>${topics.map((topic) => html`<label class="check" key=${topic}>
      <input type="checkbox" checked=${chosen.includes(topic)} onInput=${() => toggle(topic)} /> ${topic}</label>`)}</fieldset>
    <label>To <select value=${to} onInput=${(event) => setTo(event.target.value)}>
      <option value="earliest">earliest</option><option value="latest">latest</option><option value="time">a timestamp</option>
    </select></label>
    ${to === 'time' && html`<label>Time <input type="datetime-local" step="1" required defaultValue=${at} onInput=${(event) => setAt(event.target.value)} /></label>`}
  <//>`;
}

function UndoDialog({ group, id, cluster, onClose }) {
  return html`<${ChangeDialog} title="Undo a reset of ${group}" path="group/undo" verb="Undo" request=${{ group, id }}
    preview=${{ ...RESET_PREVIEW, isImmediate: true }} done=${() => 'The reset was undone.'} ...${{ cluster, onClose }} />`;
}

function History({ group: { name, seeks, offers }, cluster, reload }) {
  const [id, setId] = useState(null);
  if (seeks.length === 0) return null;
  return html`<h2>Offset resets</h2>
    <div>${seeks.map((seek) => html`<details class="change" key=${seek.id}><summary>
        ${time(seek.at_ms, true)}, ${seek.by}${seek.undo_of != null && `, undid change ${seek.undo_of}`}: ${counted(seek.changes.length, 'partition')}
        ${offers.change && html` <button type="button" onClick=${(event) => { event.preventDefault(); setId(seek.id); }}>Undo…</button>`}
      </summary><${Changes} changes=${seek.changes} /></details>`)}</div>
    ${id !== null && html`<${UndoDialog} group=${name} id=${id} cluster=${cluster} onClose=${() => { setId(null); reload(); }} />`}`;
}

function LastHour({ name }) {
  const lag = useApi(`group/lag?${query({ name })}`, 10000);
  const { current: data } = lag;
  if (!data) return html`<${Status} of=${lag} />`;
  return html`${data.points && html`<section class="curves alone" aria-label="The last hour of this group">
    <${Curve} title="Lag" points=${data.points} intervalMs=${data.interval_ms} pick=${(it) => it} show=${(it) => counted(it, 'record')} />
  </section>`}<${Notes} notes=${data.notes} />`;
}

export function Group({ name, cluster }) {
  const polled = useApi(`group?${query({ name })}`, 2000);
  const { data: group, reload } = polled;
  const [isSeeking, setSeeking] = useState(false);
  const title = html`<h1><a href="#/groups">Groups</a> / ${name}</h1>`;
  if (!group) return html`${title}<${Status} of=${polled} />`;
  const { records, age_ms: age } = group.lag;
  const topics = [...new Set(group.partitions.map((it) => it.topic))];
  // The member that stands for HTTP workers leaves a share group empty.
  const isActive = group.members.length > 0 && group.state !== 'empty';
  const member = (id) => group.members.find((one) => one.id === id)?.client_id ?? id;
  return html`
    <div class="title">
      <div>${title}
        <p class="about"><${State} of=${group.state} /> ${group.is_streams_group && 'Kafka Streams, '}${isActive && `${counted(group.members.length, 'member')}, `}lag ${group.lag.is_partial && 'at least '}${counted(records, 'record')}${records > 0 && `, time lag ${span(age)}`}</p>
      </div>
      ${group.offers.change && html`<span>${isActive && html`<small>stop the group's consumers to reset offsets</small> `}
        <button type="button" disabled=${isActive || topics.length === 0} onClick=${() => setSeeking(true)}>Reset offsets…</button></span>`}
    </div>
    <${Status} of=${polled} />
    ${group.lag.lost_records > 0 && html`<p class="bad">${counted(group.lag.lost_records, 'record')} were deleted before this group consumed them.</p>`}
    ${group.awaits_topics && html`<p class="bad">This group gets no tasks until its topics exist and have matching partition counts. The application's log names them.</p>`}
    ${group.causes.map((it) => html`<p class="bad" key=${it.text}>Why: ${it.text}; ${it.help}.</p>`)}
    <${LastHour} name=${name} />
    ${group.is_share_group && html`<${Queue} name=${name} mayRedrive=${group.offers.change} cluster=${cluster} />`}
    <h2>Partitions</h2>
    <div class="scroll"><table>
      <thead><tr><th>Topic</th><th class="number">Partition</th><th class="number wide">${group.is_share_group ? 'Start' : 'Committed'} offset</th><th class="number wide">End offset</th><th class="number">Lag</th><th class="number">Time lag</th><th class="number wide" title="Estimated time until the lag reaches zero">Catch-up time</th><th class="number wide" title="Time until retention deletes the oldest unconsumed record">Expires in</th><th class="wide">Member</th></tr></thead>
      <tbody>${group.partitions.map((it) => html`<tr key=${`${it.topic}/${it.partition}`} class=${it.error || it.lost_records ? 'bad' : ''}>
        <td><a href="#/topics/${encodeURIComponent(it.topic)}?partition=${it.partition}">${it.topic}</a></td><td class="number">${it.partition}</td>
        <td class="number wide">${count(it.committed)}</td><td class="number wide">${count(it.end)}</td>
        <td class="number">${it.error ?? count(it.records)}</td><td class="number">${span(it.age_ms)}</td>
        <td class="number wide">${span(it.drained_in_ms)}</td><td class="number wide">${span(it.deleted_in_ms)}</td>
        <td class="wide">${it.member ? member(it.member) : '–'}</td>
      </tr>`)}</tbody>
    </table></div>
    <${Command} cluster=${cluster} words=${['group', 'lag', name]} />
    ${group.members.length > 0 && html`<h2>Members</h2><div class="scroll"><table>
      <thead><tr><th>Client ID</th><th>Host</th><th class="number">Partitions</th><th class="wide">Member ID</th></tr></thead>
      <tbody>${group.members.map((it) => html`<tr key=${it.id}><td>${it.client_id}</td><td>${it.host}</td><td class="number">${it.partitions}</td><td class="wide">${it.id}</td></tr>`)}</tbody>
    </table></div>`}
    <${History} group=${group} cluster=${cluster} reload=${reload} />
    ${group.removals.length > 0 && html`<h2>Former members</h2><ul>${group.removals.slice(0, 20).map((it, at) => html`<li key=${at}>${it.client_id}: ${it.reason}, ${ago(it.at_ms)}</li>`)}</ul>`}
    ${isSeeking && html`<${SeekDialog} group=${name} topics=${topics} cluster=${cluster} onClose=${() => { setSeeking(false); reload(); }} />`}`;
}

// The records of a share group by state, and the dialog that redrives its failed records.

import { useState } from './hooks.mjs';
import { query } from './address.js';
import { ChangeDialog, DRY_RUN } from './changes.js';
import { count, counted } from './format.js';
import { Command, Status, html, withCode } from './parts.js';
import { useApi } from './requests.js';

const STATES = [
  ['available', 'Available', 'Ready for a worker'],
  ['acquired', 'Acquired', 'Locked by a worker'],
  ['delayed', 'Delayed', 'Waiting for a delivery time or a retry'],
  ['blocked', 'Blocked', 'Waiting for an earlier record with the same key'],
  ['archiving', 'Archiving', 'Failed; the dead letter is being written'],
  ['parked', 'Parked', 'Failed; blocks its key until it is redriven or skipped'],
  ['kept', 'Kept', 'Failed; kept until it is redriven, skipped or deleted by retention. It blocks nothing and is not lag'],
];

const topicLink = (topic) => `#/topics/${encodeURIComponent(topic)}`;

/** Counts the failed records before it changes anything. */
function RedriveDialog({ group, hasLetters, cluster, onClose }) {
  const outcome = (verb) => ({ requeued, uncertain, missing }) => html`<p>${counted(requeued, 'record')} ${verb}.</p>
    ${uncertain > 0 && html`<p>${count(uncertain)} of them may have been processed already.</p>`}
    ${missing > 0 && html`<p class="bad">${counted(missing, 'record')} deleted from the topic. ${hasLetters && 'The command line can republish the copies.'}</p>`}`;
  const preview = { ...DRY_RUN, isImmediate: true, isEmpty: (plan) => plan.requeued === 0, show: outcome('will be delivered to this group again') };
  return html`<${ChangeDialog} title="Redrive failed records of ${group}" path="group/redrive" verb="Redrive" request=${{ group }}
    done=${outcome('requeued')} ...${{ preview, cluster, onClose }} />`;
}

/** Waiting for a transaction is no fault. */
const isStuck = ({ stall }) => Boolean(stall) && stall.reason !== 'transaction';

export function Queue({ name, mayRedrive, cluster }) {
  const polled = useApi(`group/queue?${query({ name })}`, 2000);
  const { data: queue, reload } = polled;
  const [isRedriving, setRedriving] = useState(false);
  if (!queue) return html`<${Status} of=${polled} />`;
  const kept = queue.partitions.reduce((sum, { records }) => sum + records.kept + records.parked, 0);
  const letters = queue.dead_letter_topic;
  const place = (it) => `${it.topic}/${it.partition}`;
  return html`
    <h2>Records by state</h2>
    <${Status} of=${polled} />
    ${queue.partitions.filter((it) => it.stall).map((it) => html`<p class=${isStuck(it) ? 'bad' : ''} key=${place(it)}>${place(it)}: ${withCode(it.stall.message)}</p>`)}
    <div class="scroll"><table>
      <thead><tr><th>Topic</th><th class="number">Partition</th><th class="number wide" title="Every record below it is finished or kept">Start offset</th>
        ${STATES.map(([state, label, title]) => html`<th class="number" key=${state} title=${title}>${label}</th>`)}</tr></thead>
      <tbody>${queue.partitions.map((it) => html`<tr key=${place(it)} class=${isStuck(it) ? 'bad' : ''}>
        <td><a href="${topicLink(it.topic)}?partition=${it.partition}">${it.topic}</a></td><td class="number">${it.partition}</td>
        <td class="number wide">${count(it.start)}</td>
        ${STATES.map(([state]) => html`<td class="number" key=${state}>${count(it.records[state])}</td>`)}
      </tr>`)}</tbody>
    </table></div>
    ${(letters || kept > 0) && html`<p>
      ${kept > 0 && `${counted(kept, 'failed record')} kept for a redrive. `}
      ${letters && html`Dead letters go to <a href=${topicLink(letters)}>${letters}</a>. `}
      ${mayRedrive && html`<button type="button" onClick=${() => setRedriving(true)}>Redrive…</button>`}</p>`}
    <${Command} cluster=${cluster} words=${['group', 'records', name]} />
    ${isRedriving && html`<${RedriveDialog} group=${name} hasLetters=${Boolean(letters)} cluster=${cluster} onClose=${() => { setRedriving(false); reload(); }} />`}`;
}

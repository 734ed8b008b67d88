// The records of a share group by state, and the dialog that redrives its dead letters.

import { useEffect, useState } from './hooks.mjs';
import { count, counted } from './format.js';
import { Command, Dialog, Problem, api, html, mayWrite, query, useApi } from './parts.js';

const STATES = [
  ['available', 'Available', 'Ready for a worker'],
  ['acquired', 'Acquired', 'Locked by a worker'],
  ['delayed', 'Delayed', 'Waiting for a delivery time or a retry'],
  ['blocked', 'Blocked', 'Waiting for an earlier record with the same key'],
  ['archiving', 'Archiving', 'Failed; the dead letter is being written'],
  ['parked', 'Parked', 'Failed; blocks its key until it is redriven or skipped'],
];

const topicLink = (topic) => `#/topics/${encodeURIComponent(topic)}`;

/** Counts the dead letters before it changes anything. */
function RedriveDialog({ group, onClose }) {
  const [state, setState] = useState({});
  const redrive = async (isDry) => {
    setState({});
    try {
      const result = await api('group/redrive', { group, dry_run: isDry });
      setState(isDry ? { planned: result } : { done: result });
    } catch (error) {
      setState({ error: error.message });
    }
  };
  useEffect(() => { redrive(true); }, [group]);
  const { planned, done, error } = state;
  const missing = (planned ?? done)?.missing;
  return html`<${Dialog} title="Redrive dead letters of ${group}" onClose=${onClose}>
    <form class="fields" onSubmit=${(event) => { event.preventDefault(); redrive(false); }}>
      <${Problem} text=${error} />
      ${!planned && !done && !error && html`<p>Reading the dead letters…</p>`}
      ${planned && html`<p>${counted(planned.requeued, 'record')} will be delivered to this group again.</p>`}
      ${done && html`<p role="status">${counted(done.requeued, 'record')} requeued.</p>`}
      ${missing > 0 && html`<p class="bad">${counted(missing, 'record')} deleted from the topic. The command line can republish the copies.</p>`}
      ${planned?.requeued > 0 && html`<button type="submit">Redrive</button>`}
    </form>
  <//>`;
}

export function Queue({ name, cluster }) {
  const { data: queue, error, reload } = useApi(`group/queue?${query({ name })}`, 2000);
  const [isRedriving, setRedriving] = useState(false);
  if (!queue) return html`<${Problem} text=${error} />`;
  const letters = queue.dead_letter_topic;
  const place = (it) => `${it.topic}/${it.partition}`;
  return html`
    <h2>Records by state</h2>
    <${Problem} text=${error} />
    ${queue.partitions.filter((it) => it.stall).map((it) => html`<p class="bad" key=${place(it)}>${place(it)}: ${it.stall.message}</p>`)}
    <div class="scroll"><table>
      <thead><tr><th>Topic</th><th class="number">Partition</th><th class="number wide" title="Every record below it is finished">Start offset</th>
        ${STATES.map(([state, label, title]) => html`<th class="number" key=${state} title=${title}>${label}</th>`)}</tr></thead>
      <tbody>${queue.partitions.map((it) => html`<tr key=${place(it)} class=${it.stall ? 'bad' : ''}>
        <td><a href="${topicLink(it.topic)}?partition=${it.partition}">${it.topic}</a></td><td class="number">${it.partition}</td>
        <td class="number wide">${count(it.start)}</td>
        ${STATES.map(([state]) => html`<td class="number" key=${state}>${count(it.records[state])}</td>`)}
      </tr>`)}</tbody>
    </table></div>
    ${letters && html`<p>Dead letters go to <a href=${topicLink(letters)}>${letters}</a>.
      ${mayWrite(cluster) && html` <button type="button" onClick=${() => setRedriving(true)}>Redrive…</button>`}</p>`}
    <${Command} cluster=${cluster} words=${['group', 'records', name]} />
    ${isRedriving && html`<${RedriveDialog} group=${name} onClose=${() => { setRedriving(false); reload(); }} />`}`;
}

// Searches the audit log. The address holds the search, so it can be bookmarked and shared.

import { useState } from './hooks.mjs';
import { query } from './address.js';
import { count, counted, local, time } from './format.js';
import { Name, Pager, Pending, useStateFor } from './lists.js';
import { Command, html } from './parts.js';
import { useApi } from './requests.js';

const HOUR_MS = 3600000;
const PERIODS = new Map([
  ['1h', ['Last hour', HOUR_MS]],
  ['1d', ['Last day', 24 * HOUR_MS]],
  ['7d', ['Last 7 days', 7 * 24 * HOUR_MS]],
  ['30d', ['Last 30 days', 30 * 24 * HOUR_MS]],
]);
const OUTCOMES = new Map([['success', 'good'], ['failure', 'bad'], ['denied', 'bad'], ['unknown', '']]);

function Filters({ fields, onRepeat }) {
  const [period, setPeriod] = useStateFor(query(fields), fields.since_ms || fields.until_ms ? '' : fields.period ?? '1d');
  const search = (event) => {
    event.preventDefault();
    const { since, until, ...others } = Object.fromEntries(new FormData(event.target));
    const range = { since_ms: since && new Date(since).getTime(), until_ms: until && new Date(until).getTime() };
    const wanted = query({ ...others, ...range });
    if (wanted === query(fields)) onRepeat();
    else location.hash = `#/audit?${wanted}`;
  };
  // An input keeps what is typed until the address changes.
  const [typed, setTyped] = useStateFor(query(fields), { ...fields, since: local(fields.since_ms), until: local(fields.until_ms) });
  const bind = (name) => ({ name, value: typed[name] ?? '', onInput: (event) => setTyped({ ...typed, [name]: event.target.value }) });
  return html`<form class="tools criteria" onSubmit=${search}>
    <label>Time <select name="period" value=${period} onChange=${(event) => setPeriod(event.target.value)}>
      ${[...PERIODS].map(([key, [label]]) => html`<option value=${key}>${label}</option>`)}<option value="">Between…</option>
    </select></label>
    ${period === '' && html`
      <label class="moment">From <input type="datetime-local" step="1" required ...${bind('since')} /></label>
      <label class="moment">Before <input type="datetime-local" step="1" ...${bind('until')} /></label>`}
    <label>User <input type="search" placeholder="any ( / )" ...${bind('user')} /></label>
    <label>Action <input placeholder="e.g. topic.delete" ...${bind('action')} /></label>
    <label>Resource <input placeholder="e.g. orders*" ...${bind('resource')} /></label>
    <label>Outcome <select ...${bind('outcome')}>
      <option value="">any</option>${[...OUTCOMES.keys()].map((it) => html`<option>${it}</option>`)}
    </select></label>
    <button>Search</button>
  </form>`;
}

const Value = ({ of }) => (of == null ? html`<small>not set</small>` : html`<code><${Name} of=${of} /></code>`);

function Details({ event: { actor, ...event } }) {
  return html`<div class="details">
    <dl class="facts">
      <dt>User</dt><dd><${Name} of=${actor.user} /> (${actor.user_type})</dd>
      <dt>Client</dt><dd>${actor.address ?? 'no address'}, ${actor.protocol}${actor.via && html` through <${Name} of=${actor.via} />`}</dd>
      <dt>Resource</dt><dd><${Name} of=${event.resource} /></dd>
      <dt>Time</dt><dd>${time(event.time_ms, true)}</dd>
      <dt>Node</dt><dd>${event.node}</dd>
      ${event.count > 1 && html`<dt>Repeats</dt><dd>${count(event.count)} times until ${time(event.last_ms, true)}</dd>`}
      ${event.reason && html`<dt>Reason</dt><dd><${Name} of=${event.reason} /></dd>`}
    </dl>
    ${event.changes.length > 0 && html`<div class="scroll"><table>
      <thead><tr><th>${event.outcome === 'success' ? 'Change' : 'Requested change'}</th><th>Old value</th><th>New value</th></tr></thead>
      <tbody>${event.changes.map((it) => html`<tr><th scope="row"><${Name} of=${it.name} /></th><td><${Value} of=${it.old} /></td><td><${Value} of=${it.new} /></td></tr>`)}</tbody>
    </table></div>`}
  </div>`;
}

function Event({ event }) {
  const [isOpen, setOpen] = useState(false);
  const [first, ...others] = event.changes;
  return html`<details class="row event" onToggle=${(toggle) => setOpen(toggle.currentTarget.open)}>
    <summary>
      <time>${time(event.time_ms, true).slice(0, -4)}</time>
      <span class="outcome"><span class="pill ${OUTCOMES.get(event.outcome)}">${event.outcome}${event.count > 1 && ` × ${count(event.count)}`}</span></span>
      <span class="key"><${Name} of=${event.actor.user} /></span>
      <span><${Name} of=${event.action} /></span>
      <span class="value"><${Name} of=${event.resource} />${first && html` <small><${Name} of=${first.name} />: ${first.old != null && html`<${Name} of=${first.old} /> → `}<${Name} of=${first.new ?? 'not set'} />${others.length > 0 && `, and ${others.length} more`}</small>`}</span>
    </summary>
    ${isOpen && html`<${Details} event=${event} />`}
  </details>`;
}

/** The same search for the command line. */
function words({ period = '1d', since_ms: since, until_ms: until, ...fields }) {
  const moment = (ms) => ms && new Date(Number(ms)).toJSON();
  const { user, action, resource, outcome } = fields;
  const options = Object.entries({ since: moment(since) ?? period, until: moment(until), user, action, resource, outcome });
  return ['audit', ...options.filter(([, value]) => value).map(([name, value]) => `--${name}=${value}`)];
}

export function Audit({ fields, cluster }) {
  const { period = '1d', ...criteria } = fields;
  // Later pages keep the time range of the first, so that new events do not shift them.
  const [later, setLater] = useStateFor(query(fields), null);
  const last = criteria.since_ms ? null : PERIODS.get(period)?.[1];
  const { data, error, isLoading, reload } = useApi(`audit?${query({ ...criteria, last_ms: last, ...later })}`);
  const setSkip = (skip) => setLater({ skip, last_ms: null, since_ms: data.since_ms, until_ms: data.until_ms });
  return html`
    <h1>Audit log</h1>
    <${Filters} fields=${fields} onRepeat=${() => (later ? setLater(null) : reload())} />
    ${!data && html`<${Pending} error=${error} />`}
    ${data && html`<div aria-busy=${isLoading}>
      ${data.gaps.length > 0 && html`<div class="problem gaps" role="alert"><strong>Events may be missing from this result.</strong>
        <ul>${data.gaps.map((gap) => html`<li><${Name} of=${gap} /></li>`)}</ul></div>`}
      <p class="count" role="status">${data.matches === 0 ? 'No recorded event matches' : `${counted(data.matches, 'event')}, newest first,`} from ${time(data.since_ms, true).slice(0, -4)} to ${time(data.until_ms, true).slice(0, -4)}.
        ${data.matches > data.events.total && ` Only the newest ${count(data.events.total)} can be listed; narrow the search to see the others.`}</p>
      <div class="rows" hidden=${data.matches === 0}>${data.events.rows.map((it) => html`<${Event} key="${it.node}/${it.run}/${it.sequence}" event=${it} />`)}</div>
      <${Pager} page=${data.events} setSkip=${setSkip} noun="events" />
    </div>`}
    <${Command} cluster=${cluster} words=${words(fields)} />`;
}

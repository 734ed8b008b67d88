// Users, ACLs and quotas: all of them, those of one principal, and those of one topic.

import { bytes, count } from './format.js';
import { Name, Pager, Pending, SearchBox, operand, usePaged } from './lists.js';
import { Command, html } from './parts.js';

const SPECIAL = new Map([['*', 'all users'], ['ANONYMOUS', 'clients without a login']]);

const Principal = ({ name }) => html`<a href="#/access/users/${encodeURIComponent(name)}"><${Name} of=${name} /></a>${SPECIAL.has(name) && html` <small>${SPECIAL.get(name)}</small>`}`;

const Enforcement = ({ of }) => of?.is_enforced === false && html`<p class="problem" role="note">ACLs are not enforced, so every client
  may do everything. <code>tidemark cluster enforce-access</code> enforces them.</p>`;

/** A paged table, or why there is none. */
function Listing({ list: { data, error, isLoading, setSkip }, noun, none, head, row }) {
  if (!data) return html`<${Pending} error=${error} />`;
  if (data.total === 0) return html`<p>${none}</p>`;
  return html`
    <div class="scroll" aria-busy=${isLoading}><table aria-label=${noun}><thead><tr>${head}</tr></thead><tbody>${data.rows.map(row)}</tbody></table></div>
    <${Pager} page=${data} setSkip=${setSkip} noun=${noun} />`;
}

const login = ({ name, mechanisms }) => mechanisms.join(', ') || (SPECIAL.has(name) ? '–' : 'certificate or token');

const USERS = {
  noun: 'principals',
  head: html`<th>Principal</th><th class="wide">Login</th><th class="number">Allow ACLs</th><th class="number">Deny ACLs</th>`,
  row: (it) => html`<tr>
    <th scope="row"><${Principal} name=${it.name} /></th><td class="wide">${login(it)}</td>
    <td class="number">${count(it.allows)}</td><td class="number">${count(it.denies)}</td>
  </tr>`,
};

function Resource({ of: { resource, name, is_prefix: isPrefix } }) {
  if (!isPrefix && name === '*') return resource === 'cluster' ? resource : `every ${resource}`;
  if (!isPrefix && resource === 'cluster' && name === 'kafka-cluster') return resource;
  const text = html`<code><${Name} of=${name} /></code>`;
  if (isPrefix) return html`${resource}s that begin with ${text}`;
  return html`${resource} ${resource === 'topic' ? html`<a href="#/topics/${encodeURIComponent(name)}/access">${text}</a>` : text}`;
}

const ACLS = {
  noun: 'ACLs',
  head: html`<th>Principal</th><th>Operation</th><th>Resource</th><th class="wide">Host</th>`,
  row: (it) => html`<tr>
    <th scope="row"><${Principal} name=${it.user} /></th>
    <td class="words"><span class="pill ${it.is_allow ? 'good' : 'bad'}">${it.is_allow ? 'allow' : 'deny'}</span> ${it.operation}</td>
    <td><${Resource} of=${it} />${it.host !== '*' && html`<small class="narrow"> from ${it.host}</small>`}</td>
    <td class="wide">${it.host === '*' ? 'any' : it.host}</td>
  </tr>`,
};

const ENTITIES = [['user', 'user'], ['client_id', 'client ID'], ['ip', 'IP address']];

const rate = (value, show) => (value == null ? '–' : `${show(value)}/s`);

const QUOTAS = {
  noun: 'quotas',
  head: html`<th>Applies to</th><th class="number">Produce</th><th class="number">Consume</th><th class="number wide">Connections</th>`,
  row: (it) => html`<tr>
    <th scope="row" class="words">${ENTITIES.filter(([key]) => it[key] != null).map(([key, label]) => html`<div>
      ${it[key] === '' ? `each ${label} by default` : html`${label} <code><${key === 'user' ? Principal : Name} name=${it[key]} of=${it[key]} /></code>`}
    </div>`)}${it.connection_creation_rate != null && html`<small class="narrow">${count(it.connection_creation_rate)} connections/s</small>`}</th>
    <td class="number">${rate(it.producer_byte_rate, bytes)}</td><td class="number">${rate(it.consumer_byte_rate, bytes)}</td>
    <td class="number wide">${rate(it.connection_creation_rate, count)}</td>
  </tr>`,
};

const TABS = new Map([
  ['users', { title: 'Users', table: USERS, none: 'There are no users.', words: ['user', 'list'] }],
  ['acls', { title: 'ACLs', table: ACLS, none: 'There are no ACLs.' }],
  ['quotas', { title: 'Quotas', table: QUOTAS, none: 'There are no quotas.', words: ['quota', 'list'] }],
]);

function Tab({ name, search = '', cluster }) {
  const { title, table, none, words } = TABS.get(name);
  const list = usePaged(`access/${name}`, { search });
  return html`
    <${Enforcement} of=${name !== 'quotas' && list.data} />
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <${SearchBox} label="Search ${title}" search=${search} />
      ${list.data && html`<span class="right count">${count(list.data.total)} ${list.data.total === 1 ? table.noun.slice(0, -1) : table.noun}</span>`}
    </form>
    <${Listing} list=${list} ...${table} none=${search ? 'Nothing matches.' : none} />
    ${words && html`<${Command} cluster=${cluster} words=${words} />`}`;
}

function User({ name, cluster }) {
  const found = usePaged('access/users', { user: name });
  const acls = usePaged('access/acls', { user: name });
  const quotas = usePaged('access/quotas', { user: name });
  const title = html`<h1><a href="#/access">Access</a> / <${Name} of=${name} /></h1>`;
  if (!found.data) return html`${title}<${Pending} error=${found.error} />`;
  const mechanisms = found.data.rows.flatMap((it) => it.mechanisms).join(' or ');
  let about = mechanisms ? `A user of this cluster, who logs in with ${mechanisms}.` : 'No user has this name. A client can have it only through a certificate or a token.';
  if (SPECIAL.has(name)) about = `This name stands for ${SPECIAL.get(name)}.`;
  return html`${title}
    <p class="about">${about}</p>
    <${Enforcement} of=${found.data} />
    <h2>ACLs</h2>
    <${Listing} list=${acls} ...${ACLS} none="No ACL applies to this principal." />
    <p><small>A deny ACL overrides every allow ACL of its resource, but create or delete on the cluster covers every topic. Allowing read, write, delete or alter also allows describe.</small></p>
    <h2>Quotas</h2>
    <${Listing} list=${quotas} ...${QUOTAS} none="No user quota applies. Quotas for client IDs and IP addresses still do." />
    ${!SPECIAL.has(name) && html`<${Command} cluster=${cluster} words=${['user', 'can', ...operand(name), 'read', 'TOPIC']} />`}`;
}

export function Access({ tab, name, search, cluster }) {
  if (tab === 'users' && name) return html`<${User} key=${name} name=${name} cluster=${cluster} />`;
  const current = TABS.has(tab) ? tab : 'users';
  return html`
    <h1>Access</h1>
    <nav class="tabs">${[...TABS].map(([key, { title }]) => html`<a href="#/access/${key}" aria-current=${key === current ? 'page' : null}>${title}</a>`)}</nav>
    <${Tab} key=${current} name=${current} search=${search} cluster=${cluster} />`;
}

const OPERATIONS = ['read', 'write', 'describe', 'create', 'delete', 'alter', 'describe-configs', 'alter-configs'];
const VERDICTS = [['allowed', 'good', ''], ['by_host', '', ' (depends on host)'], ['denied', 'bad', ' denied']];

const RIGHTS = {
  noun: 'principals',
  head: html`<th>Principal</th><th>Operations</th>`,
  row: ({ name, operations }) => {
    const pills = VERDICTS.flatMap(([verdict, tone, suffix]) => OPERATIONS.filter((operation) => operations[operation] === verdict)
      .map((operation) => html`<span class="pill ${tone}">${operation}${suffix}</span>`));
    return html`<tr><th scope="row"><${Principal} name=${name} /></th><td><div class="pills">${pills.length ? pills : 'none'}</div></td></tr>`;
  },
};

export function TopicAccess({ topic, cluster }) {
  const rights = usePaged('access/topic', { topic });
  const acls = usePaged('access/acls', { topic });
  if (!rights.data) return html`<${Pending} error=${rights.error} />`;
  return html`
    <${Enforcement} of=${rights.data} />
    <h2>Who may access this topic</h2>
    <${Listing} list=${rights} ...${RIGHTS} none="No ACL allows access to this topic." />
    <p><small>The holder of the cluster certificate may do everything. Consuming in a group also requires <code>read</code> on the group.</small></p>
    ${rights.data.total > 0 && html`<h2>ACLs that apply</h2><${Listing} list=${acls} ...${ACLS} none="None." />`}
    <${Command} cluster=${cluster} words=${['user', 'can', 'USER', 'read', ...operand(topic)]} />`;
}

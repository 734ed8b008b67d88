// The schema registry: subjects, their versions, and the difference between two versions.

import { useState } from './hooks.mjs';
import { query } from './address.js';
import { counted, visible } from './format.js';
import { Name, Pager, Pending, SearchBox, Step, operand, usePaged, useStateFor } from './lists.js';
import { Command, html } from './parts.js';
import { useApi } from './requests.js';

const VERSIONS_PER_PAGE = 10;

const subjectLink = (name, fields) => `#/schemas/${encodeURIComponent(name)}${fields ? `?${query(fields)}` : ''}`;

const Deleted = ({ when }) => when && html` <span class="pill">deleted</span>`;

/** All subjects, those of a `topic`, or those that have the schema `id`. */
export function SubjectList({ topic, id, near, search = '', cluster }) {
  const [deleted, setDeleted] = useState(Boolean(id));
  const fields = { search, deleted, topic, id, near };
  // The cursor of each page after the first, up to the one that is shown.
  const [cursors, setCursors] = useStateFor(query(fields), []);
  const { data, error, isLoading } = useApi(`subjects?${query({ ...fields, after: cursors.at(-1) })}`);
  const isWhole = !data?.next && cursors.length === 0;
  let none = topic ? html`No subject is named <code>${topic}-key</code>, <code>${topic}-value</code> or <code>${topic}-RECORD</code>.` : 'No subjects to show.';
  if (search || !isWhole) none = data?.next ? 'No match so far. The next page continues the search.' : 'No subject matches.';
  const words = ['schema', 'list', ...(deleted ? ['--deleted'] : []), ...operand(topic ? `${topic}-*` : `*${search}*`)];
  return html`
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <${SearchBox} label="Search subjects" search=${search} />
      <label><input type="checkbox" checked=${deleted} onChange=${(event) => setDeleted(event.target.checked)} />Show deleted subjects</label>
      ${data && html`<span class="right count">${counted(data.subjects.length, 'subject')}${!isWhole && ' on this page'}</span>`}
    </form>
    ${!data && html`<${Pending} error=${error} />`}
    ${data?.subjects.length === 0 && html`<p>${none}</p>`}
    ${data?.subjects.length > 0 && html`<div class="scroll" aria-busy=${isLoading}><table>
      <thead><tr><th>Subject</th><th class="number">${id ? 'Version' : 'Latest version'}</th><th class="number">Schema ID</th><th class="wide">Compatibility</th></tr></thead>
      <tbody>${data.subjects.map((it) => html`<tr>
        <th scope="row"><a href=${subjectLink(it.subject, id && { version: it.version })}><${Name} of=${it.subject} /></a><${Deleted} when=${it.is_deleted} /></th>
        <td class="number">${it.version}</td><td class="number">${it.id}</td><td class="wide">${it.compatibility}</td>
      </tr>`)}</tbody>
    </table></div>`}
    ${data && !isWhole && html`<nav class="pager" aria-label="Pages of subjects">
      <${Step} go=${cursors.length > 0 && (() => setCursors(cursors.slice(0, -1)))}>Previous<//>
      <span role="status">Page ${cursors.length + 1}</span>
      <${Step} go=${data.next && !isLoading && (() => setCursors([...cursors, data.next]))}>Next<//>
    </nav>`}
    ${data && cluster?.user && !topic && html`<p role="note"><small>A topic's subjects are listed only if you have the ACL <code>describe</code> on that topic.</small></p>`}
    <${Command} cluster=${cluster} words=${id ? ['schema', 'show', '--id', id, ...(near ? operand(near) : [])] : words.filter((word) => word !== '**')} />`;
}

export const Subjects = ({ fields: { id, near, search }, cluster }) => html`
  <h1>${id ? html`<a href="#/schemas">Schemas</a> / ID ${id}` : 'Schemas'}</h1>
  <${SubjectList} key=${id} id=${id} near=${near} search=${search} cluster=${cluster} />`;

const SIGNS = { added: '+', removed: '−' };

/** A page of a schema's text or, with `isDiff`, of a difference. */
function Text({ page, setSkip, isDiff, isLoading }) {
  const span = isDiff ? 4 : 2;
  const line = ({ kind, text, old, new: now }) => {
    if (kind === 'heading') return html`<tr class="heading"><th colspan=${span} scope="colgroup">${text}</th></tr>`;
    if (kind === 'omitted') return html`<tr class="omitted"><td colspan=${span}>⋯ unchanged lines</td></tr>`;
    return html`<tr class=${kind}>
      ${isDiff && html`<td class="line">${old}</td>`}<td class="line">${now}</td>
      ${isDiff && html`<td class="sign">${SIGNS[kind]}</td>`}<td class="text">${visible(text)}</td>
    </tr>`;
  };
  return html`
    <${Pager} page=${page} setSkip=${setSkip} noun="rows" />
    <div class="card source" aria-busy=${isLoading}><table><tbody>${page.rows.map(line)}</tbody></table></div>`;
}

const VersionLink = ({ of }) => html`<a href=${subjectLink(of.subject, { version: of.version })}><${Name} of=${of.subject} />, version ${of.version}</a>`;

function Version({ name, version, cluster }) {
  const { data, error, isLoading, setSkip } = usePaged('subject/version', { name, version });
  if (!data) return html`<h2>Version ${version}</h2><${Pending} error=${error} />`;
  const reference = (it) => html`<div><code><${Name} of=${it.name} /></code> from <${VersionLink} of=${it} /></div>`;
  const referrer = (it) => html`<div><${VersionLink} of=${it} /><${Deleted} when=${it.is_deleted} /></div>`;
  return html`
    <h2>Version ${version}</h2>
    <dl class="facts">
      <dt>Type</dt><dd>${data.schema_type}</dd>
      <dt>Schema ID</dt><dd><a href="#/schemas?${query({ id: data.id, near: name })}" title="The subjects that have this schema">${data.id}</a></dd>
      <dt>GUID</dt><dd><code>${data.guid}</code></dd>
      <dt>References</dt><dd>${data.references.length ? data.references.map(reference) : 'none'}</dd>
      <dt>Referenced by</dt><dd>${data.referenced_by.length ? data.referenced_by.map(referrer) : 'none'}
        ${data.has_more_referrers && html`<div>and others</div>`}
        ${cluster?.user && html`<div><small>among the subjects on which you have the ACL <code>describe</code></small></div>`}</dd>
    </dl>
    <${Text} page=${data.text} setSkip=${setSkip} isLoading=${isLoading} />
    <${Command} cluster=${cluster} words=${['schema', 'show', '--id', String(data.id), ...operand(name)]} />`;
}

function Difference({ name, from, to }) {
  const { data, error, isLoading, setSkip } = usePaged('subject/diff', { name, from, to });
  let body = html`<${Pending} error=${error} />`;
  if (data?.text.total === 0) {
    body = html`<p>${data.is_identical ? 'These versions have the same schema.' : 'These versions differ only in their formatting.'}</p>`;
  } else if (data) {
    body = html`
      <p><span class="good">${counted(data.added, 'row')} added</span>, <span class="bad">${data.removed} removed</span></p>
      ${data.is_coarse && html`<p role="note">There are too many changes to match them line by line. Everything from the first change to the last is shown as replaced.</p>`}
      <${Text} page=${data.text} setSkip=${setSkip} isLoading=${isLoading} isDiff />`;
  }
  return html`<h2>Changes from version ${from} to ${to}</h2>${body}`;
}

/** The versions, newest first, and the form that compares any two. */
function Versions({ name, versions, from, to }) {
  const newest = versions.toReversed();
  const place = Math.max(0, newest.findIndex((it) => it.version === Number(to)));
  const [skip, setSkip] = useState(place - (place % VERSIONS_PER_PAGE));
  const compare = (event) => {
    event.preventDefault();
    location.hash = subjectLink(name, Object.fromEntries(new FormData(event.target)));
  };
  const field = (label, key, value) => html`<label>${label} <input class="short" type="number" name=${key} required
    min=${versions[0].version} max=${newest[0].version} defaultValue=${value} key=${value} /></label>`;
  return html`
    <h2>Versions</h2>
    <div class="scroll"><table>
      <thead><tr><th>Version</th><th class="number">ID</th><th class="number">Changes</th></tr></thead>
      <tbody>${newest.slice(skip, skip + VERSIONS_PER_PAGE).map(({ version, id, is_deleted: isDeleted }, at) => {
        const before = newest[skip + at + 1]?.version;
        return html`<tr key=${version} aria-current=${version === Number(to) ? 'true' : null}>
          <th scope="row"><a href=${subjectLink(name, { version })} aria-label="Version ${version}">v${version}</a><${Deleted} when=${isDeleted} /></th>
          <td class="number">${id}</td>
          <td class="number">${before && html`<a href=${subjectLink(name, { from: before, to: version })}>from v${before}</a>`}</td>
        </tr>`;
      })}</tbody>
    </table></div>
    <${Pager} page=${{ skip, size: VERSIONS_PER_PAGE, total: versions.length }} setSkip=${setSkip} noun="versions" />
    ${versions.length > 1 && html`<form class="tools" onSubmit=${compare}>
      ${field('From', 'from', from ?? (newest[place + 1] ?? newest[0]).version)} ${field('To', 'to', to)} <button>Compare</button>
    </form>`}`;
}

const LEVELS = {
  NONE: 'new versions are not checked',
  BACKWARD: 'a new version must read the data of',
  FORWARD: 'the data of a new version must be readable by',
  FULL: 'a new version must exchange data in both directions with',
};

function explain(level) {
  const [kind, transitive] = level.split('_');
  return kind === 'NONE' ? LEVELS.NONE : `${LEVELS[kind]} ${transitive ? 'all versions' : 'the latest version'}`;
}

export function Subject({ name, fields, cluster }) {
  const { data, error } = useApi(`subject?${query({ name })}`);
  const title = html`<h1><a href="#/schemas">Schemas</a> / <${Name} of=${name} /></h1>`;
  if (!data) return html`${title}<${Pending} error=${error} />`;
  const latest = data.versions.findLast((it) => !it.is_deleted) ?? data.versions.at(-1);
  const { from, to = fields.version ?? latest.version } = fields;
  return html`${title}
    <p class="about">
      Compatibility <strong>${data.compatibility}</strong>${data.is_compatibility_inherited && ' (inherited)'}: ${explain(data.compatibility)}.
      ${data.mode !== 'READWRITE' && html` Mode <strong>${data.mode}</strong>.`}
      ${data.topic && html` Topic <a href="#/topics/${encodeURIComponent(data.topic)}"><${Name} of=${data.topic} /></a>.`}
    </p>
    <div class="columns">
      <section><${Versions} name=${name} versions=${data.versions} from=${from} to=${to} /></section>
      <section>${from
        ? html`<${Difference} key="${from}-${to}" name=${name} from=${from} to=${to} />`
        : html`<${Version} key=${to} name=${name} version=${to} cluster=${cluster} />`}</section>
    </div>`;
}

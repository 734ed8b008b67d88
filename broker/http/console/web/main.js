// The frame of the console: which view the address names, and the way to the others.

import { render } from './preact.mjs';
import { useEffect, useLayoutEffect, useState } from './hooks.mjs';
import { route } from './address.js';
import { Overview, verdict } from './overview.js';
import { Problem, Status, html } from './parts.js';
import { api, logOut, useApi } from './requests.js';

const AREAS = new Map([['topics', 'Topics'], ['groups', 'Groups'], ['schemas', 'Schemas'], ['access', 'Access'], ['audit', 'Audit']]);

function View({ path, fields, cluster, isOutdated }) {
  const [area, name, ...rest] = path;
  const [{ views, error }, setLater] = useState({});
  useEffect(() => {
    import('./views.js').then(
      (views) => setLater({ views }),
      () => setLater({ error: 'the page did not load completely; reload it' }),
    );
  }, []);
  if (!AREAS.has(area)) return html`<${Overview} cluster=${cluster} isOutdated=${isOutdated} />`;
  if (!views) return html`<${Problem} text=${error} />`;
  const { Topics, Topic, Group, Groups, Subject, Subjects, Access, Audit } = views;
  if (area === 'topics' && name) return html`<${Topic} key=${name} name=${name} place=${rest} fields=${fields} cluster=${cluster} />`;
  if (area === 'topics') return html`<${Topics} search=${fields.search} cluster=${cluster} />`;
  if (area === 'schemas' && name) return html`<${Subject} key=${name} name=${name} fields=${fields} cluster=${cluster} />`;
  if (area === 'schemas') return html`<${Subjects} fields=${fields} cluster=${cluster} />`;
  if (area === 'access') return html`<${Access} tab=${name} name=${rest[0]} search=${fields.search} cluster=${cluster} />`;
  if (area === 'audit') return html`<${Audit} fields=${fields} cluster=${cluster} />`;
  if (area === 'groups' && name) return html`<${Group} key=${name} name=${name} cluster=${cluster} />`;
  return html`<${Groups} search=${fields.search} cluster=${cluster} />`;
}

function App({ first }) {
  const [at, setAt] = useState(route);
  const polled = useApi('cluster', 5000, first);
  const { data: cluster, isOutdated } = polled;
  // Before the page is painted, or an early click on a link would be lost.
  useLayoutEffect(() => {
    const move = () => {
      setAt(route());
      scrollTo(0, 0);
    };
    // "/" begins a search, as in a terminal.
    const key = (event) => {
      const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName);
      const search = document.querySelector('input[type=search]');
      if (event.key === '/' && !isTyping && search) {
        event.preventDefault();
        search.focus();
      }
    };
    addEventListener('hashchange', move);
    addEventListener('keydown', key);
    return () => {
      removeEventListener('hashchange', move);
      removeEventListener('keydown', key);
    };
  }, []);
  const [area, name] = at.path;
  useEffect(() => {
    document.title = [name ?? area, 'Tidemark'].filter(Boolean).join(' · ');
  }, [area, name]);
  const link = (to, text) =>
    html`<a href="#/${to}" aria-current=${(area ?? '') === to ? 'page' : null}>${text}</a>`;
  const health = verdict(cluster, isOutdated);
  return html`
    <header class="top">
      <a class="brand" href="#/" aria-label="Tidemark"><svg viewBox="0 0 16 16" aria-hidden="true"><path d="M1 6q3.5-4 7 0t7 0M1 11q3.5-4 7 0t7 0" /></svg><span>Tidemark</span></a>
      <nav>${link('', 'Cluster')} ${[...AREAS].map(([to, text]) => link(to, text))}</nav>
      <div class="status">
        ${cluster?.user && html`<span class="user" title="Logged in as ${cluster.user}">${cluster.user}</span>`}
        ${cluster?.offers.log_out && html`<button type="button" onClick=${logOut}>Log out</button>`}
        ${health && html`<a href="#/" class="health"><span class="pill ${health === 'healthy' ? 'good' : 'bad'}">${health}</span></a>`}
      </div>
    </header>
    <main>
      <${Status} of=${polled} />
      <${View} ...${at} cluster=${cluster} isOutdated=${isOutdated} />
    </main>`;
}

// The page names this request, so its answer is there by now as a rule. Without it the page would be painted twice.
const answer = api('cluster').catch(() => undefined);
const patience = new Promise((resolve) => setTimeout(resolve, 300));
render(html`<${App} first=${await Promise.race([answer, patience])} />`, document.getElementById('app'));

// The one way to change something: it acts once, and tells a refusal from an unknown outcome.

import { useEffect, useRef, useState } from './hooks.mjs';
import { Command, Dialog, Problem, html, withCode } from './parts.js';
import { api } from './requests.js';

/**
 * `run(action)` does nothing while an action is running, nor after one that may have had an effect, until `unlock` is called.
 * An action that `isDry` has none. The state is `isBusy`, or has the action's `result`, an `error`, or why the outcome is `unknown`.
 */
function useChange() {
  const [state, setState] = useState({});
  // A second event can come before the next rendering.
  const latest = useRef(state);
  const update = (next) => {
    latest.current = next;
    setState(next);
  };
  const run = async (action, { isDry } = {}) => {
    if (latest.current.isLocked) return;
    update({ isLocked: true, isBusy: true });
    try {
      update({ isLocked: !isDry, result: await action() });
    } catch (error) {
      update(error.isIndeterminate && !isDry ? { isLocked: true, unknown: error.message } : { error: error.message });
    }
  };
  return { ...state, run, unlock: () => { if (latest.current.isLocked && !latest.current.isBusy) update({}); } };
}

/** Why a change was refused, or why its outcome is unknown. */
const Failed = ({ error, unknown }) => html`<${Problem} text=${error} />
  ${unknown && html`<p class="problem warning" role="alert"><strong>The outcome is unknown:</strong> ${withCode(unknown)}.
    ${' '}The change may have been made, or may still take effect. Check before you try again.</p>`}`;

export const Warnings = ({ of }) => html`<ul class="problems" aria-label="Warnings">
  ${of.map((text) => html`<li class="warning" key=${text}><strong>Warning:</strong> ${withCode(text)}.</li>`)}</ul>`;

/** The fields of a request that can be a dry run. */
export const DRY_RUN = { asks: { dry_run: true }, confirms: () => ({ dry_run: false }) };

/**
 * A form that posts `request` to `path`. `request` is an object, or a function of the form's data. `done` renders the response,
 * in place of the form unless it `isRepeatable` after an edit.
 *
 * With `preview`, the first submission adds the fields `preview.asks` and gets a plan, which `preview.show` renders. The second adds
 * `preview.confirms(plan)`. An edit discards the plan. `isEmpty(plan)`, `isDangerous(plan)` and `isImmediate` are optional.
 */
export function ChangeDialog({ title, path, request, preview, verb, done, words, cluster, onClose, children, ...options }) {
  const { isReady = true, isDangerous, isRepeatable } = options;
  const change = useChange();
  const text = JSON.stringify(request);
  const { result = {} } = change;
  const plan = result.text === text ? result.plan : undefined;
  const isPreview = Boolean(preview) && !plan;
  const showPlan = () => change.run(async () => ({ text, plan: await api(path, { ...request, ...preview.asks }) }), { isDry: true });
  const apply = (form) => change.run(async () => {
    const body = typeof request === 'function' ? request(new FormData(form)) : request;
    return { done: done(await api(path, { ...body, ...preview?.confirms(plan) })) };
  });
  useEffect(() => { if (preview?.isImmediate) showPlan(); }, []);
  // In a long form, the warnings and errors above the button would otherwise be out of sight.
  const end = useRef();
  useEffect(() => {
    if (change.result || change.error || change.unknown) end.current?.scrollIntoView({ block: 'nearest' });
  }, [change.result, change.error, change.unknown]);
  const submit = (event) => {
    event.preventDefault();
    if (isPreview) showPlan();
    else apply(event.target);
  };
  // Neither a double click nor a second Enter may confirm a plan that the first has only just shown.
  const ignoreSecondClick = (event) => { if (event.detail > 1) event.preventDefault(); };
  const ignoreSecondEnter = (event) => {
    if (event.key === 'Enter' && (event.repeat || (plan && event.target.tagName !== 'BUTTON'))) event.preventDefault();
  };
  const isRed = isDangerous || (plan && preview.isDangerous?.(plan));
  const isEnabled = isReady && !change.isLocked && !(plan && preview.isEmpty?.(plan));
  const status = result.done && html`<div class="good" role="status">${result.done}</div>`;
  return html`<${Dialog} title=${title} onClose=${() => onClose(Boolean(result.done))}>
    ${status && !isRepeatable ? status : html`<form class="fields" aria-busy=${Boolean(change.isBusy)}
      onSubmit=${submit} onInput=${change.unlock} onKeyDown=${ignoreSecondEnter}>
      ${children}
      ${plan && preview.show(plan)}
      ${!isPreview && html`<p>This affects cluster <code>${cluster?.id}</code> at <code>${location.host}</code>.</p>`}
      <${Failed} ...${change} />
      ${status}
      <button class=${isRed ? 'main danger' : 'main'} ref=${end} key=${Boolean(plan)} disabled=${!isEnabled}
        onClick=${ignoreSecondClick}>${isPreview ? 'Preview' : verb}</button>
      ${words && html`<${Command} cluster=${cluster} words=${words} />`}
    </form>`}
  <//>`;
}

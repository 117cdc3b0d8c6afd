// The page: five sections, and a page for each machine. Its content follows from the URL and the node's last responses.

import { get, login, post } from './api.js';
import { prose } from './command.js';
import { h, icon, show } from './dom.js';
import { plural, when } from './format.js';
import { isPeer } from './machines.js';
import { changed, link, parameters } from './url.js';
import * as bytes from './view-bytes.js';
import * as machine from './view-machine.js';
import * as rollout from './view-rollout.js';
import * as runs from './view-runs.js';
import * as soon from './view-soon.js';
import * as why from './view-why.js';

// The views, in the order of the keys 1 to 5.
const VIEWS = { runs, rollout, why, bytes, soon };

const REFRESH_MS = 2_000;
// Interval between runs of `doctor`. It is long because `doctor` reads files.
const EXAMINE_MS = 60_000;
const TYPING_MS = 150;

// The node's last responses, or `null` before the first.
let overview = null;
let examined = { at: -Infinity };
let warnings;
let timer;
let newest = 0;
let place;

function current() {
  const { ask, name } = parameters();
  return name || (ask === 'why' && overview && isPeer(overview)) ? machine : VIEWS[ask] ?? runs;
}

async function examine() {
  if (performance.now() - examined.at > EXAMINE_MS) examined = { ...await get('/doctor'), at: performance.now() };
  return examined;
}

// Requests the data of the view, renders it, and schedules the next refresh.
async function refresh() {
  clearTimeout(timer);
  newest += 1;
  const turn = newest;
  try {
    // Before the first response it is unknown whether the node is a peer, which shows its own page.
    const query = current().machines?.(parameters()) ?? { limit: 0 };
    const isFirst = !overview;
    const [fleet, status, { channels }, { releases }, { entries: history }, { findings, may_change }] = await Promise.all([
      get(`/v1/fleet${link(query)}`), get('/v1/status?explain=true'), get('/v1/channels'), get('/v1/releases'), get('/v1/history?limit=8'), examine()]);
    if (turn !== newest) return;
    overview = { fleet, status, channels, releases, history, findings, may_change, as_of: fleet.as_of };
    // When the node's warnings change, run `doctor` again: it has the advice for them.
    const news = JSON.stringify([status.second_seed, status.warnings]);
    if (news !== warnings) examined.at = -Infinity;
    warnings = news;
    show(document.getElementById('problem'));
    document.body.classList.remove('stale');
    if (isFirst && isPeer(overview)) return refresh();
    render();
  } catch (problem) {
    if (turn !== newest) return;
    complain(problem);
    if (problem.isUnknown) return;
  }
  if (!document.hidden) timer = setTimeout(refresh, REFRESH_MS);
}

function complain(problem) {
  if (problem.isUnknown) {
    // Without a key, the data can no longer be refreshed.
    overview = null;
    for (const id of ['problem', 'urgent', 'questions', 'facts']) show(document.getElementById(id));
    show(document.getElementById('view'),
      h('section', { class: 'welcome' },
        h('h1', {}, 'This page needs a code'),
        h('p', {}, 'Run this command on the machine of the node, and open the address that it shows:'),
        h('p', {}, h('code', {}, 'updraft dashboard')),
        h('p', { class: 'muted' }, 'Each address works once. This browser then stays signed in until the command ends.')));
    return;
  }
  const since = overview ? ` The page shows data as of ${when(overview.as_of, new Date())}.` : '';
  document.body.classList.add('stale');
  show(document.getElementById('problem'), h('p', { class: 'banner' }, icon('warning'), h('span', {}, prose(`${problem.message.replace(/\.$/, '')}.${since}`))));
}

function render() {
  if (!overview) return;
  const { ask = 'runs' } = parameters();
  const { fleet, status, as_of } = overview;
  const repository = status.repository;
  const isSeed = !isPeer(overview);
  show(document.getElementById('who'), isSeed ? 'Updraft fleet' : 'This machine');
  const answers = Object.entries(VIEWS).map(([name, view]) => ({ name, view, ...view.answer(overview) }));
  show(document.getElementById('questions'), answers.map(({ name, view, text, tone = '' }, at) =>
    h('a', { class: tone, href: link({ ask: name }), 'aria-current': name === ask && 'page', 'aria-keyshortcuts': `${at + 1}` },
      icon(name),
      h('span', { class: 'title' }, view.TITLE),
      h('span', { class: 'reply' }, text))));
  // A phone's screen is too small for the summaries of all sections.
  const urgent = answers.find(({ tone }) => tone === 'bad');
  show(document.getElementById('urgent'), urgent && urgent.name !== ask
    && h('a', { class: 'banner', href: link({ ask: urgent.name }) }, icon('warning'), h('span', {}, `${urgent.view.TITLE}: ${urgent.text}`)));
  show(document.getElementById('facts'),
    h('p', {}, h('span', { class: 'live' }), `As of ${when(as_of, as_of).replace('today ', '')}`),
    repository && h('p', {}, 'Repository ', h('span', { class: 'mono' }, repository.fingerprint)),
    isSeed && h('p', {}, `${plural(fleet.nodes_known, 'machine')} known`),
    h('p', { class: 'keys' }, h('kbd', {}, '1'), ' to ', h('kbd', {}, '5'), ' choose a section, ', h('kbd', {}, '/'), ' searches'));
  const view = current();
  const title = view.TITLE ?? view.title(overview);
  document.title = `${title} · Updraft`;
  show(document.getElementById('view'), h('h1', {}, title), view.render(overview, parameters()));
}

// Navigates to another URL of this page.
function go(address, { replace = false } = {}) {
  history[replace ? 'replaceState' : 'pushState'](null, '', address);
  arrive();
}

// Renders the view that the URL names. Drops the machines that were loaded for another view or machine.
function arrive() {
  const { ask, name } = parameters();
  if (place !== `${ask} ${name}`) {
    place = `${ask} ${name}`;
    if (overview) {
      overview.fleet.nodes = null;
      // Move the focus, so that a screen reader reads the answer.
      document.getElementById('answer').focus({ preventScroll: true });
    }
    window.scrollTo(0, 0);
  }
  render();
  refresh();
}

document.addEventListener('click', (event) => {
  const target = event.target.closest('a[href^="?"], button[data-change], button[data-copy]');
  if (!target || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if (target.dataset.copy) copy(target);
  else if (target.dataset.change) change(JSON.parse(target.dataset.change));
  else go(target.getAttribute('href'));
});

async function copy(button) {
  try {
    await navigator.clipboard.writeText(button.dataset.copy);
  } catch {
    // The browser denies clipboard access. Select the text, so that the user can copy it.
    getSelection().selectAllChildren(button.previousElementSibling);
    return;
  }
  button.classList.add('copied');
  setTimeout(() => button.classList.remove('copied'), 1500);
}

// For each change of a channel: its name, its description, and its request. VERSION is replaced.
const CHANGES = {
  pause: ['Pause', 'No machine installs from this channel until somebody resumes it. Machines that have the release keep it.', (_, reason) => ({ pause: { reason } })],
  resume: ['Resume', 'The stages continue where they were paused.', () => ({ resume: {} })],
  forgive: ['Resume', 'The halt of VERSION ends, and its failures so far no longer count. More machines get it now.', (version) => ({ resume: { version } })],
  advance: ['Open the next stage', 'The next stage of VERSION opens now, without waiting for a success or the soak time.', (version) => ({ advance: { version } })],
  back: ['Roll back', 'All machines roll back to VERSION now, even outside maintenance windows.', () => ({ back: {} })],
};

// The reasons why machines cannot follow a rollback.
const STRANDED = { gone: 'gone', held: 'held', no_build: 'no build for the platform', irreversible: 'an irreversible release has been started' };

// The result of a dry run, as paragraphs.
function impact({ affected = {}, warnings }) {
  const groups = Object.entries(affected);
  const all = groups.reduce((sum, [, { machines }]) => sum + machines, 0);
  const stranded = groups.filter(([effect]) => STRANDED[effect]).map(([effect, { machines, names }]) =>
    `${plural(machines, 'machine')} cannot follow (${STRANDED[effect]}): ${names.join(', ')}${machines > names.length ? ', …' : ''}`);
  return [`This affects ${plural(all, 'machine')}.`, ...stranded, ...warnings].map((text) => h('p', {}, prose(text)));
}

function change({ product, channel, version, change }) {
  const dialog = document.getElementById('change');
  const form = dialog.querySelector('form');
  const { reason, refusal, yes } = form.elements;
  const [name, text, request] = CHANGES[change];
  const send = (dry_run) => post('/v1/change_channel', { product, channel, change: request(version, reason.value || null), dry_run });
  dialog.querySelector('h2').textContent = `${name}: ${product} ${channel}?`;
  dialog.querySelector('p').textContent = text.replace('VERSION', version);
  // Each dialog has its own element, so that a late response cannot show up in the next one.
  const preview = h('div', {});
  document.getElementById('impact').replaceChildren(preview);
  if (change === 'back') send(true).then((result) => show(preview, impact(result)), (problem) => show(preview, h('p', {}, prose(problem.message))));
  yes.textContent = name;
  reason.parentElement.hidden = change !== 'pause';
  reason.value = '';
  show(refusal);
  yes.disabled = false;
  // The dialog stays open until the node has applied the change, and shows a refusal.
  form.onsubmit = async (event) => {
    if (event.submitter !== yes) return;
    event.preventDefault();
    show(refusal);
    yes.disabled = true;
    try {
      await send(false);
      dialog.close();
    } catch (problem) {
      show(refusal, prose(problem.message));
      yes.disabled = false;
    }
    refresh();
  };
  dialog.showModal();
}

// A field is named after the parameter that it changes.
let typing;
document.addEventListener('input', ({ target }) => {
  if (!target.closest('[role="search"]')) return;
  clearTimeout(typing);
  const update = () => go(changed({ [target.name]: target.value }), { replace: true });
  if (target.type === 'search') typing = setTimeout(update, TYPING_MS);
  else update();
});

document.addEventListener('submit', (event) => {
  if (event.target.role === 'search') event.preventDefault();
});

document.addEventListener('keydown', (event) => {
  if (event.key === 'Escape' && event.target.type === 'search') event.target.blur();
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, select, dialog')) return;
  const name = Object.keys(VIEWS)[Number(event.key) - 1];
  const search = document.querySelector('input[type="search"]');
  if (name) go(link({ ask: name }));
  else if (event.key === '/' && search) {
    event.preventDefault();
    search.focus();
  }
});

window.addEventListener('popstate', arrive);
window.addEventListener('hashchange', () => location.hash.startsWith('#code=') && location.reload());
document.addEventListener('visibilitychange', () => {
  if (document.hidden) return;
  // The data of a tab that was hidden may be stale.
  document.body.classList.add('stale');
  refresh();
});

try {
  await login();
} catch (problem) {
  complain(problem);
}
arrive();

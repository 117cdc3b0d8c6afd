// The rollout view: the health of each channel, the worst first.

import { rolloutChart } from './chart.js';
import { h, icon } from './dom.js';
import { count, plural, when } from './format.js';
import { command, prose } from './command.js';
import { isPeer, sum } from './machines.js';
import { button, offers } from './offers.js';
import { link } from './url.js';

export const TITLE = 'Rollouts';

// For each health that the node reports, the worst first: its tone, its name, and the answer to the question.
const HEALTH = {
  halted: ['bad', 'Halted', 'NAME is halted.'],
  paused: ['bad', 'Paused', 'NAME is paused.'],
  failing: ['warn', 'Many failures', 'A release of PRODUCT has failed on FAILED.'],
  stalled: ['warn', 'Stalled', 'The rollout of NAME needs you.'],
  degraded: ['warn', 'Some failures', 'A release of PRODUCT has failed on FAILED.'],
  rolling_back: ['busy', 'Rolling back', 'Machines roll back to NAME.'],
  progressing: ['busy', 'Under way', 'NAME is on its way, and no failure stands.'],
  unknown: ['done', 'No results', 'No machine has reported a success with NAME.'],
  healthy: ['done', 'Healthy', 'The newest releases work, and all machines may install them.'],
};
const ORDER = Object.keys(HEALTH);

// Each channel, with the numbers of the machines that follow it.
function channels(overview) {
  return overview.channels
    .map((channel) => {
      // A node with 0.1.0 reports no progress.
      const row = { progress: { health: channel.paused ? 'paused' : 'unknown', offers: [] }, ...channel };
      const fleet = overview.fleet.channels.find(({ product, channel }) => product === row.product && channel === row.channel);
      const { gone, ...states } = sum(fleet?.counts ?? [], 'state');
      const machines = Object.values(states).reduce((all, number) => all + number, 0);
      const health = ORDER.includes(row.progress.health) ? row.progress.health : 'unknown';
      const [tone, title, reply] = HEALTH[health];
      const offer = row.progress.offers.find(({ state }) => state !== 'yanked');
      return { row, fleet, states, machines, health, tone, title, reply, offer, version: offer?.version ?? row.version };
    })
    .filter(({ row, fleet }) => row.version && (fleet || row.outcomes))
    .sort((a, b) => ORDER.indexOf(a.health) - ORDER.indexOf(b.health));
}

export function answer(overview) {
  const all = channels(overview);
  if (all.length === 0) return { text: 'There is none' };
  const [{ health, tone, title }] = all;
  const number = all.filter((channel) => channel.health === health).length;
  if (tone === 'bad') return { text: `${plural(number, 'channel is', 'channels are')} ${health}`, tone };
  if (tone === 'warn') return { text: title, tone };
  return { text: { progressing: `${count(number)} under way`, healthy: 'None is under way' }[health] ?? title };
}

function number(value, text, href) {
  return h('div', {}, h('dt', {}, text), h('dd', {}, href && value > 0 ? h('a', { href }, count(value)) : count(value)));
}

// The rules by which the rollouts of a channel go on and halt.
function rules({ outcomes, halt, progress }) {
  const limit = `The seed halts a release ${halt ? `at ${halt.failures_percent} % failures` : 'if it fails on every machine'}.`;
  const share = outcomes?.votes_failed > 0 && `Failed on ${count(outcomes.votes_failed)} of ${plural(outcomes.votes, 'machine that counts', 'machines that count')} for the automatic halt. `;
  return h('p', { class: 'muted' }, share, limit, progress.clock_reason && prose(` Stages open by the clock, because ${progress.clock_reason}.`));
}

// Buttons that change a channel, if changes are allowed.
function changes(row, mayChange) {
  return mayChange && h('p', { class: 'changes' },
    isPaused(row) ? button(row, 'resume', null, 'Resume') : button(row, 'pause', null, 'Pause'),
    row.previous && button(row, 'back', row.previous, `Roll back to ${row.previous}`));
}

// The field `paused` is also true for a halt.
const isPaused = ({ pause, paused, is_halted }) => Boolean(pause) || (paused && !is_halted);

// Commands that change a channel at the seed.
export function commands(row) {
  const name = `${row.product}:${row.channel}`;
  const isHalted = row.is_halted && !row.yanked.includes(row.version);
  return [
    isHalted && command('Publish a fix. If only the machines were at fault, run at the seed:', `updraft channel resume ${name} ${row.version}`),
    isPaused(row) ? command('To resume, run at the seed:', `updraft channel resume ${name}`) : !isHalted && command('To pause the rollout, run at the seed:', `updraft channel pause ${name}`),
    row.previous && command(`To roll back to ${row.previous} everywhere:`, `updraft channel rollback ${name}`),
  ];
}

function title({ row, health, tone, title, version }, now) {
  const name = { halted: 'failed', paused: 'blocked', healthy: 'current', unknown: 'behind' }[health] ?? (tone === 'warn' ? 'warning' : 'installing');
  const pause = row.pause && `Paused since ${when(row.pause.since, now)}${row.pause.reason ? `: ${row.pause.reason}` : ''}`;
  return [
    h('h2', {}, row.product, h('span', { class: 'muted' }, ` ${row.channel}`), ` ${version}`),
    h('p', { class: `verdict ${tone}` }, icon(name), title, pause && h('span', {}, prose(pause))),
  ];
}

function finishing(isPeer, { current = 0 }, machines) {
  if (isPeer) return 'All machines may install it';
  return machines ? `${count(current)} of ${plural(machines, 'machine')} installed it` : 'No machine follows it';
}

// A channel whose release all machines may install.
function finished(channel, { as_of, may_change }, isPeer) {
  const { row, states, machines, offer } = channel;
  return h('li', { class: 'card finished' }, title(channel, as_of),
    h('p', {}, offer || row.progress.offers.length === 0 ? finishing(isPeer, states, machines) : 'Every release is yanked'),
    h('details', {}, h('summary', {}, 'Releases and stages'), offers(row, as_of, may_change && !isPeer), rules(row)),
    !isPeer && changes(row, may_change));
}

function chart({ row, fleet, offer }, now) {
  const installs = fleet?.installed ?? [];
  if (!offer || installs.length === 0) return null;
  const reached = offer.stages.reduce((all, { state, counts }) => all + (state === 'closed' ? 0 : counts?.machines ?? 0), 0);
  const { since } = row.offers.find(({ version }) => version === offer.version);
  return h('figure', {},
    h('figcaption', { class: 'key' }, `Installs of ${offer.version} on the ${plural(reached, 'machine')} that it has reached`),
    rolloutChart({ since, installs, reached, now }));
}

function card(channel, overview) {
  const { as_of, may_change } = overview;
  const { row, fleet, states, tone } = channel;
  const isSeed = !isPeer(overview);
  if (tone === 'done') return finished(channel, overview, !isSeed);
  const toCome = ['waiting', 'behind', 'offline'].reduce((sum, state) => sum + (states[state] ?? 0), 0);
  const filter = (state) => link({ ask: 'runs', product: row.product, channel: row.channel, state });
  const failed = (fleet?.reasons ?? []).filter((reason) => ['unhealthy', 'failed'].includes(reason.state));
  return h('li', { class: 'card rollout' },
    h('div', { class: 'heading' }, title(channel, as_of)),
    isSeed && h('dl', { class: 'numbers' },
      number(states.current ?? 0, 'installed', filter('current')),
      number(states.installing ?? 0, 'installing', filter('installing')),
      number(toCome, 'to come', toCome === states.waiting && filter('waiting')),
      number(states.blocked ?? 0, 'blocked', filter('blocked')),
      states.unhealthy > 0 && number(states.unhealthy, 'unhealthy', filter('unhealthy')),
      number(states.failed ?? 0, 'failed', filter('failed'))),
    offers(row, as_of, may_change && isSeed),
    failed.length > 0 && h('ul', { class: 'words' }, failed.slice(0, 4).map((reason) =>
      h('li', {}, h('a', { href: filter(reason.state) }, plural(reason.nodes, 'machine')), ' ', prose(reason.reason ?? '', as_of)))),
    isSeed && chart(channel, as_of),
    rules(row),
    isSeed && (changes(row, may_change) || commands(row)));
}

export function render(overview) {
  const all = channels(overview);
  if (all.length === 0) return h('p', { class: 'lead' }, 'Nothing was published yet.');
  return [
    h('p', { class: 'lead' }, summary(all, isPeer(overview))),
    h('ul', { class: 'rollouts' }, all.map((channel) => card(channel, overview))),
    overview.history.length > 0 && h('section', {},
      h('h2', {}, 'History'),
      h('ul', { class: 'history' }, overview.history.slice(0, 8).map((entry) =>
        h('li', {}, h('time', { datetime: entry.at }, when(entry.at, overview.as_of)), h('span', {}, prose(entry.text, overview.as_of), actor(entry.by)))))),
  ];
}

function actor(by) {
  const name = by?.proxy_user ?? by?.user ?? (by?.ticket && `ticket ${by.ticket}`);
  return name ? ` (by ${name})` : '';
}

function summary([{ row, version, reply, states }], isPeer) {
  const failed = isPeer ? 'this machine' : plural(Math.max((states.failed ?? 0) + (states.unhealthy ?? 0), row.outcomes?.failed ?? 0, 1), 'machine');
  const words = { FAILED: failed, PRODUCT: row.product, NAME: `${row.product} ${version}` };
  return reply.replace(/FAILED|PRODUCT|NAME/g, (word) => words[word]);
}

// The rollout view: the health of each channel, the worst first.

import { rolloutChart } from './chart.js';
import { h, icon } from './dom.js';
import { count, percent, plural, when } from './format.js';
import { command, prose, resume } from './command.js';
import { isPeer, sum } from './machines.js';
import { link } from './url.js';

export const QUESTION = 'Is the rollout healthy?';
export const SHORT = 'Rollout';

// Failure rate, in percent, at which a channel without an automatic halt gets a warning.
const MANY = 10;

// The health of a channel: `bad`, `warn`, `busy` or `good`, and why.
function verdict(row, states, now) {
  const { paused, pause_reason, paused_at, outcomes, halt, rollout_percent, version, is_urgent } = row;
  if (!version) return { tone: 'good', title: 'No release yet' };
  if (paused) return { tone: 'bad', title: paused_at ? `Paused since ${when(paused_at, now)}` : 'Paused', text: pause_reason ?? 'No machine installs from this channel.' };
  const { votes = 0, votes_failed = 0 } = outcomes ?? {};
  // Votes are reset when an operator resumes the channel. Machines on which the release failed remain.
  const { failed = 0, current = 0 } = states;
  const share = Math.max(votes > 0 ? votes_failed / votes : 0, failed > 0 ? failed / (failed + current) : 0);
  if (share > 0 && 100 * share >= (halt ? halt.failures_percent / 2 : MANY)) return { tone: 'warn', title: 'Many failures' };
  const title = failed > 0 ? 'Few failures' : 'Healthy';
  const isRollingBack = is_urgent && Object.keys(states).some((state) => state !== 'current');
  return { tone: rollout_percent < 100 || isRollingBack ? 'busy' : 'good', title: is_urgent ? 'All machines roll back to this release' : title };
}

const ORDER = ['bad', 'warn', 'busy', 'good'];

// Each channel, with the numbers of the machines that follow it.
function channels(overview) {
  return overview.channels
    .map((row) => {
      const fleet = overview.fleet.channels.find(({ product, channel }) => product === row.product && channel === row.channel);
      const { gone, ...states } = sum(fleet?.counts ?? [], 'state');
      const machines = Object.values(states).reduce((all, number) => all + number, 0);
      return { row, fleet, states, machines, ...verdict(row, states, overview.as_of) };
    })
    .map((channel) => (isPeer(overview) && channel.tone === 'warn' ? { ...channel, title: 'Failed on this machine' } : channel))
    .filter(({ row, fleet }) => row.version && (fleet || row.outcomes))
    .sort((a, b) => ORDER.indexOf(a.tone) - ORDER.indexOf(b.tone));
}

export function answer(overview) {
  const all = channels(overview);
  const tones = (tone) => all.filter((channel) => channel.tone === tone).length;
  if (tones('bad')) return { text: `No, ${plural(tones('bad'), 'channel is', 'channels are')} paused`, tone: 'bad' };
  if (tones('warn')) return { text: all[0].title, tone: 'warn' };
  if (tones('busy')) return { text: `Yes, ${count(tones('busy'))} under way` };
  return { text: all.length ? 'Yes, none is under way' : 'There is none' };
}

function number(value, text, href) {
  return h('div', {}, h('dt', {}, text), h('dd', {}, href && value > 0 ? h('a', { href }, count(value)) : count(value)));
}

function failures({ outcomes, halt }) {
  if (!outcomes) return null;
  const { votes, votes_failed } = outcomes;
  const enough = halt?.min_reports > 1 ? `, once ${count(halt.min_reports)} machines have reported` : '';
  const limit = `The seed halts the rollout ${halt ? `at ${halt.failures_percent} %${enough}, or ` : ''}if it fails on all of at least 3 machines.`;
  const share = votes > 0 ? `Failed on ${count(votes_failed)} of ${count(votes)} machines that count for the automatic halt. ` : '';
  return h('p', {}, share, limit);
}

const withLabel = ({ key, value }) => `machines with ${key}=${value}`;

function nextStage({ rollout: { stages: shares = [], labels = [] }, paused }, now) {
  const stages = [
    ...labels.map((stage) => ({ at: stage.at, who: withLabel(stage) })),
    ...shares.map(({ at, percent }) => ({ at, who: `${percent} % of the machines` })),
  ];
  const [next] = stages
    .filter(({ at }) => Date.parse(at) > Date.parse(now))
    .sort((a, b) => Date.parse(a.at) - Date.parse(b.at));
  return next && !paused && h('p', {}, 'Next: ', h('b', {}, next.who), ` ${when(next.at, now)}.`);
}

// The stages as they would be if the channel resumed now. A pause stops their clock.
export function stagesIn({ rollout: { stages = [] }, paused_at }, now) {
  const later = (at) => new Date(Date.parse(at) + Date.parse(now) - Date.parse(paused_at)).toISOString();
  return stages.map((stage) => (Date.parse(stage.at) > Date.parse(paused_at) ? { ...stage, at: later(stage.at) } : stage));
}

// The machines that may install now, such as "10 %, machines with ring=lab".
function allowed({ rollout_percent, rollout: { labels = [] }, paused_at }, now) {
  const begun = labels.filter(({ at }) => Date.parse(at) <= Date.parse(paused_at ?? now));
  return [`${rollout_percent} %`, ...begun.map(withLabel)].join(', ');
}

function button(row, change, name, text) {
  const { product, channel, previous } = row;
  return h('button', { type: 'button', class: change !== 'resume' && 'danger', 'data-change': JSON.stringify({ product, channel, previous, change }) }, icon(name), text);
}

// Buttons that change a channel, if changes are allowed.
function changes(row, mayChange) {
  const { paused, previous } = row;
  return mayChange && h('p', { class: 'changes' },
    paused ? button(row, 'resume', 'current', 'Resume') : button(row, 'pause', 'blocked', 'Pause'),
    previous && button(row, 'back', 'failed', `Roll back to ${previous}`));
}

// Commands that change a channel at the seed.
export function commands({ product, channel, paused, previous }, hasFailed) {
  return [
    paused ? resume({ product, channel }, hasFailed) : command('To pause the rollout, run at the seed:', `updraft channel pause ${product}:${channel}`),
    previous && command(`To roll back to ${previous} everywhere:`, `updraft channel rollback ${product}:${channel}`),
  ];
}

function title({ row, tone, title, text }) {
  const name = { bad: 'blocked', warn: 'warning', busy: 'current', good: 'current' }[tone];
  return [
    h('h2', {}, row.product, h('span', { class: 'muted' }, ` ${row.channel}`), ` ${row.version}`),
    h('p', { class: `verdict ${tone}` }, icon(name), title, text && h('span', {}, prose(text))),
  ];
}

function finishing(isPeer, { current = 0 }, machines) {
  if (isPeer) return 'All machines may install it';
  return machines ? `${count(current)} of ${plural(machines, 'machine')} installed it` : 'No machine follows it';
}

// A channel whose release all machines may install.
function finished(channel, isPeer, mayChange) {
  const { row, states, machines } = channel;
  const { product, channel: name } = row;
  return h('li', { class: 'card finished' }, title(channel),
    h('p', {}, finishing(isPeer, states, machines),
      states.failed && [', ', h('a', { href: link({ ask: 'why', product, channel: name, state: 'failed' }) }, `${count(states.failed)} failed`)]),
    !isPeer && changes(row, mayChange));
}

function card(channel, overview) {
  const { as_of, may_change } = overview;
  const { row, fleet, states, machines, tone } = channel;
  if (tone === 'good') return finished(channel, isPeer(overview), may_change);
  const { product, rollout: { start } } = row;
  const stages = stagesIn(row, as_of);
  const { installed = [], reasons = [] } = fleet ?? {};
  const toCome = ['waiting', 'behind', 'offline'].reduce((sum, state) => sum + (states[state] ?? 0), 0);
  const filter = (state) => link({ ask: 'runs', product, channel: row.channel, state });
  const failed = reasons.filter((reason) => reason.state === 'failed');
  return h('li', { class: 'card rollout' }, title(channel),
    !isPeer(overview) && h('dl', { class: 'numbers' },
      number(states.current ?? 0, 'installed', filter('current')),
      number(states.installing ?? 0, 'installing', filter('installing')),
      number(toCome, 'to come', toCome === states.waiting && filter('waiting')),
      number(states.blocked ?? 0, 'blocked', filter('blocked')),
      number(states.failed ?? 0, 'failed', filter('failed'))),
    machines > 0 && stages.length > 0 && h('figure', {},
      h('figcaption', {},
        !isPeer(overview) && h('span', { class: 'key done' }, `Installed: ${percent(states.current ?? 0, machines)} of the machines`),
        h('span', { class: 'key allowed' }, `${row.paused ? 'Allowed before the pause' : 'Allowed'}: ${allowed(row, as_of)}`)),
      rolloutChart({ start, stages, installs: isPeer(overview) ? [] : installed, machines, now: as_of })),
    nextStage(row, as_of),
    failures(row),
    failed.length > 0 && h('ul', { class: 'words' }, failed.slice(0, 4).map((reason) =>
      h('li', {}, h('a', { href: filter('failed') }, plural(reason.nodes, 'machine')), ' ', prose(reason.reason ?? '', as_of)))),
    !isPeer(overview) && (changes(row, may_change) || commands(row, states.failed > 0)));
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
        h('li', {}, h('time', { datetime: entry.at }, when(entry.at, overview.as_of)), h('span', {}, prose(entry.text, overview.as_of)))))),
  ];
}

function summary(all, isPeer) {
  const worst = all[0];
  const name = `${worst.row.product} ${worst.row.version}`;
  return {
    bad: `No. ${name} is paused.`,
    warn: isPeer ? `No. ${name} failed on this machine.` : `Check ${name}: it failed on too many machines.`,
    busy: isPeer
      ? `Yes. ${worst.row.rollout_percent} % of the machines may install ${name}.`
      : `Yes. ${name} is on its way: ${percent(worst.states.current ?? 0, worst.machines)} of the machines have it.`,
    good: 'Yes. All machines may install the newest releases.',
  }[worst.tone];
}

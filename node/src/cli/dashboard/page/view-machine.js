// The page of one machine: what it is, what it runs, its health, and its last installs.

import { command, prose } from './command.js';
import { h, icon } from './dom.js';
import { duration, secondsBetween, when } from './format.js';
import { isPeer, nameOf, seen, state } from './machines.js';
import { link } from './url.js';
import { explain } from './words.js';

// The query for this view. A peer knows only itself, and needs no name.
export function machines({ name }) {
  return { name, limit: 1 };
}

export function title({ fleet }) {
  return fleet.nodes?.[0] ? nameOf(fleet.nodes[0]) : 'Machine';
}

// The last lines of a check or a service. A machine sends them only if its settings say so.
function output(text) {
  return text
    ? h('pre', { class: 'output', tabindex: '0' }, text)
    : h('p', { class: 'muted' }, 'There is no output, or the machine does not send it: see ', h('code', {}, 'report_output'), '.');
}

// The results of recent releases, the newest first. `now` is false where their times are unknown.
function installs(results, now) {
  const newestFailure = results.filter(({ has_failed }) => has_failed).pop();
  return [h('h3', {}, 'Last installs'), h('ul', { class: 'installs' }, [...results].reverse().map((result) => h('li', {},
    h('p', {}, icon(result.has_failed ? 'failed' : 'current'), ' ', h('b', {}, result.version), result.has_failed ? ' failed' : ' succeeded',
      now && result.at && h('span', { class: 'muted' }, ` ${when(result.at, now)}`)),
    result.reason && h('p', { class: 'said' }, prose(result.reason, now)),
    (result.output || result === newestFailure) && output(result.output))))];
}

// The report of one machine about one product.
function story(node, product, { channels, status, as_of: now }) {
  const { state, reason, opens_at, runs, unhealthy, results } = product;
  const isThis = (row) => row.product === product.product && row.channel === product.channel;
  const { title, todo, command: line } = explain({ ...product, id: node.peer_id });
  const answer = opens_at
    ? ['It updates ', h('b', {}, when(opens_at, now)), `, in ${duration(secondsBetween(now, opens_at))}.`]
    : { current: 'It is up to date.', unhealthy: 'Its service does not work.', failed: 'It updates at the next retry, if the problem is solved by then.', installing: 'It is updating now.', waiting: 'It updates as soon as nothing blocks it.', offline: 'It updates when it connects again.', gone: 'It has not connected for a long time.' }[state] ?? 'It does not update until an operator acts.';
  // Only the machine itself knows all its gates, and only a seed notes when an install ended.
  const isHere = node.peer_id === status.peer_id;
  const conditions = isHere && status.subscriptions.find(isThis)?.gates;
  return h('section', { class: `card story ${state}` },
    h('h2', {}, product.product, h('span', { class: 'muted' }, ` ${product.channel}`)),
    h('p', { class: 'lead' }, answer),
    !['current', 'unhealthy'].includes(state) && h('p', {}, icon(state), ` ${title}.`),
    reason && h('p', { class: 'said' }, prose(reason, now)),
    unhealthy && output(unhealthy.output),
    state !== 'current' && (line ? command(todo, line) : h('p', { class: 'muted' }, todo)),
    h('dl', { class: 'facts' },
      h('div', {}, h('dt', {}, 'Runs'), h('dd', {}, runs ?? 'nothing')),
      h('div', {}, h('dt', {}, 'Offered'), h('dd', {}, channels.find(isThis)?.version ?? 'nothing')),
      h('div', {}, h('dt', {}, 'Health'), h('dd', {}, unhealthy ? ['Unhealthy', unhealthy.since && ` since ${when(unhealthy.since, now)}`] : runs ? 'No fault reported' : 'Nothing runs'))),
    results.length > 0 && installs(results, !isHere && now),
    conditions && gates(conditions, now));
}

function gates(gates, now) {
  const text = { open: 'met', waiting: 'opens automatically', closed: 'closed' };
  return h('details', { open: true }, h('summary', {}, 'Every condition for an install'),
    h('ul', { class: 'gates' }, gates.map(({ gate, verdict, reason, opens_at }) => h('li', { class: verdict },
      icon({ open: 'current', waiting: 'waiting', closed: 'blocked' }[verdict]), h('b', {}, gate), h('span', {}, prose(reason, now)),
      h('span', { class: 'muted' }, opens_at ? when(opens_at, now) : text[verdict])))));
}

function facts(node, now) {
  const labels = Object.entries(node.labels).map(([key, value]) => `${key}=${value}`).join(', ');
  const all = { State: state(node.state), Seen: seen(node, now), Address: node.address, System: node.platform, Updraft: node.agent?.replace('updraft/', ''), Labels: labels, Ticket: node.ticket };
  return h('section', { class: 'machine' },
    h('dl', { class: 'facts' }, Object.entries(all).map(([name, value]) => value ? h('div', {}, h('dt', {}, name), h('dd', {}, value)) : null)),
    h('p', { class: 'muted mono' }, node.peer_id));
}

export function render(overview) {
  const { nodes } = overview.fleet;
  if (!nodes) return h('p', { class: 'muted' }, 'Loading…');
  const [node] = nodes;
  const back = !isPeer(overview) && h('p', {}, h('a', { href: link({ ask: 'runs' }) }, 'All machines'));
  if (!node) return [h('p', { class: 'lead' }, 'This node does not know that machine.'), back];
  return [facts(node, overview.as_of), node.products.map((product) => story(node, product, overview)), back];
}

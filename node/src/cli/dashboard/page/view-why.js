// The troubleshooting view: why and until when one machine waits, or all machines that share a reason.

import { command, prose } from './command.js';
import { h, icon } from './dom.js';
import { count, duration, plural, secondsBetween, when } from './format.js';
import { isFiltered, isPeer, nameOf, query, search, seen, state, table } from './machines.js';
import { link } from './url.js';
import { PERSON, explain } from './words.js';

export const QUESTION = 'Why is this machine not updating, and when will it?';
export const SHORT = 'Why';

// The query for this view. A search also finds machines that are up to date.
export function machines(parameters) {
  return parameters.name ? { name: parameters.name, limit: 1 } : { ...query(parameters), outdated: !parameters.search };
}

export function answer(overview) {
  const { channels, states } = overview.fleet;
  const sum = (names) => names.reduce((sum, name) => sum + (states[name] ?? 0), 0);
  const [person, waiting] = [sum(PERSON), sum(['waiting', 'installing', 'offline'])];
  const opens = isPeer(overview) && channels.flatMap(({ reasons }) => reasons).find((reason) => reason.opens_first);
  if (opens) return { text: `It updates ${when(opens.opens_first, overview.as_of)}` };
  if (person) return { text: `${count(person)} ${person === 1 ? 'needs' : 'need'} you${waiting ? `, ${count(waiting)} wait` : ''}`, tone: 'warn' };
  return { text: waiting ? `${count(waiting)} ${waiting === 1 ? 'waits' : 'wait'}, none needs you` : 'None waits' };
}

function opening({ opens_first, opens_last }, now) {
  if (!opens_last) return null;
  const [first, last] = [when(opens_first ?? opens_last, now), when(opens_last, now)];
  if (first === last) return last;
  const [day] = first.split(' ');
  return `${first} to ${last.startsWith(`${day} `) ? last.slice(day.length + 1) : last}`;
}

function group(reason, { product, channel }, now) {
  const { title, todo, command: line } = explain({ ...reason, product, channel });
  const time = opening(reason, now);
  return h('li', { class: `group ${reason.state}` },
    icon(reason.state),
    h('div', {},
      h('h3', {}, h('b', {}, title), ' ',
        h('a', { href: link({ ask: 'why', product, channel, state: reason.state, gate: reason.gate }) }, plural(reason.nodes, 'machine')),
        h('span', { class: 'muted' }, ` ${product} ${channel}`)),
      reason.reason && h('p', { class: 'said' }, prose(reason.reason, now)),
      line ? command(todo, line) : h('p', { class: 'muted' }, todo)),
    h('p', { class: 'time' }, time ? ['Updates ', h('b', {}, time)] : { offline: 'When they connect', failed: 'At the next retry', waiting: 'Automatically' }[reason.state] ?? (PERSON.includes(reason.state) && 'Needs an operator')));
}

// The report of one machine about one product.
function story(node, product, { channels, status, as_of: now }) {
  const { state, reason, opens_at, runs, last } = product;
  const isThis = (row) => row.product === product.product && row.channel === product.channel;
  const { title, todo, command: line } = explain({ ...product, id: node.peer_id });
  const answer = opens_at
    ? ['It updates ', h('b', {}, when(opens_at, now)), `, in ${duration(secondsBetween(now, opens_at))}.`]
    : { current: 'It is up to date.', failed: 'At the next retry, if the problem is solved by then.', installing: 'It is updating now.', waiting: 'Automatically, as soon as nothing blocks it.', offline: 'When it connects again.', gone: 'Unknown: the machine does not connect.' }[state] ?? 'Not until an operator acts.';
  // Only the machine itself knows all its gates, and only a seed notes when an install ended.
  const isHere = node.peer_id === status.peer_id;
  const conditions = isHere && status.subscriptions.find(isThis)?.gates;
  return h('section', { class: `card story ${state}` },
    h('h2', {}, product.product, h('span', { class: 'muted' }, ` ${product.channel}`)),
    h('p', { class: 'lead' }, answer),
    state !== 'current' && h('p', {}, icon(state), ` ${title}.`),
    reason && h('p', { class: 'said' }, prose(reason, now)),
    state !== 'current' && (line ? command(todo, line) : h('p', { class: 'muted' }, todo)),
    h('dl', { class: 'facts' },
      h('div', {}, h('dt', {}, 'Runs'), h('dd', {}, runs ?? 'nothing')),
      h('div', {}, h('dt', {}, 'Offered'), h('dd', {}, channels.find(isThis)?.version ?? 'nothing')),
      last && !isHere && h('div', {}, h('dt', {}, 'Last install'), h('dd', {}, when(last.at, now)))),
    conditions && gates(conditions, now));
}

function gates(gates, now) {
  const text = { open: 'met', waiting: 'opens automatically', closed: 'closed' };
  return h('details', { open: true }, h('summary', {}, 'Every condition for an install'),
    h('ul', { class: 'gates' }, gates.map(({ gate, verdict, reason, opens_at }) => h('li', { class: verdict },
      icon({ open: 'current', waiting: 'waiting', closed: 'blocked' }[verdict]), h('b', {}, gate), h('span', {}, prose(reason, now)),
      h('span', { class: 'muted' }, opens_at ? when(opens_at, now) : text[verdict])))));
}

function machine(overview) {
  const { nodes } = overview.fleet;
  if (!nodes) return h('p', { class: 'muted' }, 'Loading…');
  const [node] = nodes;
  const back = !isPeer(overview) && h('p', {}, h('a', { href: link({ ask: 'why' }) }, 'All machines that wait'));
  if (!node) return [h('p', { class: 'lead' }, isPeer(overview) ? 'Nothing waits for an update here.' : 'The seed does not know this machine.'), back];
  const labels = Object.entries(node.labels).map(([key, value]) => `${key}=${value}`).join(', ');
  return [
    h('div', { class: 'machine' }, h('h2', {}, nameOf(node)), state(node.state),
      h('p', { class: 'muted' }, `Seen ${seen(node, overview.as_of)}`, labels && `, ${labels}`, node.ticket && `, joined with the ticket ${node.ticket}`),
      h('p', { class: 'muted mono' }, node.peer_id)),
    node.products.map((product) => story(node, product, overview)),
    back,
  ];
}

export function render(overview, parameters) {
  if (parameters.name || isPeer(overview)) return machine(overview);
  const groups = overview.fleet.channels.flatMap((channel) => channel.reasons.map((reason) => ({ reason, channel })));
  const urgent = (state) => (PERSON.includes(state) ? 0 : 1);
  groups.sort((a, b) => urgent(a.reason.state) - urgent(b.reason.state));
  return [
    h('p', { class: 'lead' }, groups.length > 0 ? 'Type the name of the machine, or look at the reasons.' : 'No machine waits for an update.'),
    h('section', { class: 'machines find' }, search(parameters)),
    !isFiltered(parameters) && groups.length > 0 && h('ul', { class: 'groups' }, groups.map(({ reason, channel }) => group(reason, channel, overview.as_of))),
    (isFiltered(parameters) || groups.length > 0) && table(overview, parameters, null),
  ];
}

// The troubleshooting view: why and until when machines wait, grouped by their reason.

import { command, prose } from './command.js';
import { h, icon } from './dom.js';
import { count, plural, when } from './format.js';
import { isFiltered, isPeer, query, search, table } from './machines.js';
import { link } from './url.js';
import { PERSON, explain } from './words.js';

export const TITLE = 'Pending';

// The query for this view. A search also finds machines that are up to date.
export function machines(parameters) {
  return { ...query(parameters), outdated: !parameters.search };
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

export function render(overview, parameters) {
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

// The traffic view: the sources of the bytes, and the seed's upload compared with one download for each machine.

import { h } from './dom.js';
import { bytes, count, percent, when } from './format.js';
import { isPeer } from './machines.js';

export const TITLE = 'Traffic';

// The newest release first. The last row sums up everything else, so that the rows add up.
function releases({ releases, others }) {
  const rows = releases.map((row) => ({ ...row, name: [h('b', {}, row.product), ` ${row.version}`] })).reverse();
  return others.bytes_sent + others.installs > 0 ? [...rows, { ...others, name: 'Older releases, other files' }] : rows;
}

function totals(rows) {
  const sum = (name) => rows.reduce((sum, row) => sum + row[name], 0);
  return { bytes_needed: sum('bytes_needed'), bytes_sent: sum('bytes_sent') };
}

function saved({ bytes_needed, bytes_sent }) {
  return percent(Math.max(0, bytes_needed - bytes_sent), bytes_needed);
}

// The sources of a peer's own downloads.
function sources(lifetime) {
  return [
    ['from other machines', lifetime.bytes_from_peers],
    ['from the seed', lifetime.bytes_from_seed],
    ['from web seeds', lifetime.bytes_from_web_seeds],
    ['on the disk already', lifetime.bytes_reused],
  ];
}

const all = (parts) => parts.reduce((sum, [, number]) => sum + number, 0);

export function answer(overview) {
  const { lifetime } = overview.status;
  if (isPeer(overview)) {
    const parts = sources(lifetime);
    return { text: all(parts) ? `${percent(parts[0][1], all(parts))} from other machines` : 'Nothing yet' };
  }
  const sum = totals(releases(lifetime));
  return { text: sum.bytes_needed ? `${saved(sum)} did not come from the seed` : 'Nothing yet' };
}

function bar(parts) {
  const whole = all(parts) || 1;
  let x = 0;
  return h('svg', { class: 'bar', 'aria-hidden': 'true' }, parts.map(([, number], at) => {
    const width = (100 * number) / whole;
    x += width;
    return h('rect', { class: `s${at}`, x: `${x - width}%`, width: `${width}%`, height: '100%' });
  }));
}

function legend(parts) {
  return h('ul', { class: 'legend wide' }, parts.map(([text, number], at) =>
    h('li', {}, h('i', { class: `s${at}` }), h('b', {}, bytes(number)), h('span', {}, text), h('span', { class: 'muted' }, percent(number, all(parts))))));
}

function peer(lifetime, sent) {
  const parts = sources(lifetime);
  return [
    h('p', { class: 'lead' }, 'This machine received ', h('b', {}, bytes(all(parts) - lifetime.bytes_reused)), ' and sent ', h('b', {}, bytes(sent)), ' to others.'),
    h('section', { class: 'card' }, bar(parts), legend(parts)),
  ];
}

export function render(overview) {
  const { lifetime } = overview.status;
  const since = h('p', { class: 'muted' }, `Counted since ${when(lifetime.since, overview.as_of)}, over all restarts.`);
  const rows = releases(lifetime);
  const sum = totals(rows);
  if (isPeer(overview)) return [peer(lifetime, sum.bytes_sent), since];
  if (sum.bytes_needed === 0) {
    return [h('p', { class: 'lead' }, `The seed sent ${bytes(sum.bytes_sent)} of releases. No machine has reported an install yet.`), since];
  }
  const parts = [['from other machines, or saved by patches', Math.max(0, sum.bytes_needed - sum.bytes_sent)], ['from the seed', sum.bytes_sent]];
  const sent = [['releases', sum.bytes_sent], ['metadata and messages', lifetime.bytes_out_overhead]];
  return [
    h('p', { class: 'lead' }, 'The seed sent ', h('b', {}, bytes(sum.bytes_sent)), ' of releases. One download for each install would have cost ', h('b', {}, bytes(sum.bytes_needed)), '.'),
    h('section', { class: 'card' }, h('h2', {}, 'Where the bytes came from'), bar(parts), legend(parts)),
    h('section', { class: 'machines' }, h('table', { role: 'table', class: 'figures' },
      h('thead', { role: 'rowgroup' }, h('tr', { role: 'row' }, ['Release', 'Installs', 'One download each', 'Sent by the seed', 'Saved'].map((text) => h('th', { role: 'columnheader', scope: 'col' }, text)))),
      h('tbody', { role: 'rowgroup' }, rows.map((row) => h('tr', { role: 'row' },
        h('td', { role: 'cell' }, row.name),
        h('td', { role: 'cell', 'data-name': 'Installs' }, count(row.installs)),
        h('td', { role: 'cell', 'data-name': 'One download each' }, bytes(row.bytes_needed)),
        h('td', { role: 'cell', 'data-name': 'Sent by the seed' }, bytes(row.bytes_sent)),
        h('td', { role: 'cell', 'data-name': 'Saved' }, row.bytes_needed ? saved(row) : '–')))))),
    h('section', { class: 'card' }, h('h2', {}, `All that left the seed: ${bytes(all(sent))}`), bar(sent), legend(sent)),
    since,
  ];
}

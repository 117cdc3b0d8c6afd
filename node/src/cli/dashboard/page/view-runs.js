// The inventory view: the versions of each channel, then the machines.

import { h } from './dom.js';
import { count, percent, plural } from './format.js';
import { isFiltered, isPeer, query, sum, table } from './machines.js';
import { changed } from './url.js';

export const TITLE = 'Machines';
export const machines = query;

// Machines that are not gone, and those of them that are up to date.
function totals({ fleet }) {
  const { gone = 0, current = 0 } = fleet.states;
  return { all: Object.values(fleet.states).reduce((sum, number) => sum + number, -gone), current };
}

export function answer(overview) {
  if (isPeer(overview)) {
    const { channels } = overview.fleet;
    return { text: `${plural(channels.length, 'product')}, ${count(channels.filter(({ counts }) => sum(counts, 'state').current).length)} up to date` };
  }
  const { all, current } = totals(overview);
  if (all === 0) return { text: overview.fleet.nodes_known ? 'None runs a release' : 'No machine yet' };
  return { text: current === all ? 'All are up to date' : `${count(current)} of ${count(all)} are up to date` };
}

// Bars of the versions, the newest first. SVG, because the page's policy forbids styles in elements.
function bar(versions, all) {
  let x = 0;
  const parts = versions.map(([, machines], at) => {
    const width = (100 * machines) / all;
    x += width;
    return h('rect', { class: `v${Math.min(at, 4)}`, x: `${x - width}%`, width: `${width}%`, height: '100%' });
  });
  return h('svg', { class: 'bar', 'aria-hidden': 'true' }, parts);
}

function card({ product, channel, counts }, parameters) {
  const here = counts.filter(({ state }) => state !== 'gone');
  const versions = Object.entries(sum(here, 'version'));
  const machines = versions.reduce((all, [, number]) => all + number, 0);
  const gone = sum(counts, 'state').gone;
  const isChosen = (version) => parameters.version === version && parameters.product === product;
  return h('li', { class: 'card' },
    h('h2', {}, product, h('span', { class: 'muted' }, ` ${channel}`)),
    h('p', { class: 'muted' }, plural(machines, 'machine'), gone && `, and ${count(gone)} gone`),
    bar(versions, machines),
    h('ul', { class: 'legend' }, versions.slice(0, 5).map(([version, number], at) =>
      h('li', {}, h('a', { href: changed({ product, channel, version: version === 'null' ? null : version }), 'aria-current': isChosen(version) && 'true' },
        h('i', { class: `v${Math.min(at, 4)}` }), h('b', {}, version === 'null' ? 'unknown' : version), h('span', {}, count(number)), h('span', { class: 'muted' }, percent(number, machines)))))));
}

export function render(overview, parameters) {
  const { channels } = overview.fleet;
  if (isPeer(overview)) {
    return [h('p', { class: 'lead' }, 'This machine follows ', h('b', {}, plural(channels.length, 'channel')), '.'), table(overview, parameters, null)];
  }
  if (overview.fleet.nodes_known === 0) {
    return h('p', { class: 'lead' }, 'No machine has joined yet. ', h('code', {}, 'updraft ticket'), ' at the seed prints a ticket to enrol machines.');
  }
  const { all, current } = totals(overview);
  return [
    h('p', { class: 'lead' }, all === 0
      ? 'No active machine runs a release.'
      : [h('b', {}, `${count(current)} of ${count(all)}`), ' machines run the newest release of their channel.']),
    h('ul', { class: isFiltered(parameters) ? 'cards filtered' : 'cards' }, channels.map((channel) => card(channel, parameters))),
    table(overview, parameters),
  ];
}

// The machines: their counts, and the table with search and filters.

import { h, icon } from './dom.js';
import { count, duration, plural, secondsBetween, when } from './format.js';
import { changed, link } from './url.js';
import { STATES, explain } from './words.js';

// Number of machines on one page of the table.
const PAGE = 50;

// Parameters of this page that are those of `GET /v1/fleet`, too.
const FILTERS = ['search', 'product', 'channel', 'version', 'state', 'gate', 'label', 'ticket'];

export function isFiltered(parameters) {
  return FILTERS.some((name) => parameters[name]);
}

export function query({ sort, page = 0, ...parameters }) {
  const filters = Object.fromEntries(FILTERS.map((name) => [name, parameters[name]]));
  return { ...filters, sort, limit: PAGE, offset: page * PAGE };
}

// A peer shows itself only.
export function isPeer({ fleet }) {
  return fleet.role === 'peer';
}

// Numbers of machines by `name`, which is a column of the counts.
export function sum(counts, name) {
  const sums = {};
  for (const row of counts) sums[row[name]] = (sums[row[name]] ?? 0) + row.nodes;
  return sums;
}

export function nameOf(node) {
  return node.name ?? `…${node.peer_id.slice(-8)}`;
}

export function seen(node, now) {
  return node.connected ? 'now' : `${duration(secondsBetween(node.last_seen, now))} ago`;
}

export function state(name) {
  return name && h('span', { class: `state ${name}` }, icon(name), STATES[name]);
}

export function search(parameters) {
  return h('form', { class: 'filters', role: 'search' },
    h('label', { class: 'search' }, icon('why'), h('span', { class: 'hidden' }, 'Search machines'),
      h('input', { type: 'search', name: 'search', value: parameters.search ?? '', placeholder: 'Search name, label, version or reason', autocomplete: 'off', spellcheck: 'false' })),
    h('label', {}, h('span', { class: 'hidden' }, 'State'),
      h('select', { name: 'state' }, h('option', { value: '' }, 'Any state'),
        Object.entries(STATES).map(([value, text]) => h('option', { value, selected: value === parameters.state }, text)))));
}

// Filters that are not in a field. Each can be removed.
function chips(parameters) {
  const set = ['product', 'channel', 'version', 'gate', 'label', 'ticket'].filter((name) => parameters[name]);
  return set.length > 0 && h('p', { class: 'chips' }, set.map((name) => {
    const text = name === 'label' ? parameters.label : `${name} ${parameters[name]}`;
    return h('a', { href: changed({ [name]: null }), 'aria-label': `Remove the filter ${text}` }, text, h('span', { 'aria-hidden': 'true' }, '×'));
  }));
}

function labels(node) {
  const label = (filter, text, title) => h('a', { class: 'label', href: changed(filter), title }, text);
  return [
    ...Object.entries(node.labels).map(([key, value]) => label({ label: `${key}=${value}` }, `${key}=${value}`, `Machines with ${key}=${value}`)),
    node.ticket && label({ ticket: node.ticket }, `ticket ${node.ticket}`, `Machines that have joined with the ticket ${node.ticket}`),
  ];
}

function reason(node, product, now) {
  if (product.opens_at) return `until ${when(product.opens_at, now)}`;
  if (product.state === 'offline') return `not connected since ${when(node.last_seen, now)}`;
  // The whole reason is on the machine's page: most rows would repeat it.
  if (product.state === 'failed') return product.results.filter(({ has_failed }) => has_failed).pop()?.version;
  return product.gate && explain(product).title;
}

const URGENCY = Object.keys(STATES);

// A machine is one row, however many products it has. The reason is that of the product in the most urgent state.
function row(node, now) {
  const [worst = { state: node.state }] = [...node.products].sort((a, b) => URGENCY.indexOf(a.state) - URGENCY.indexOf(b.state));
  const isOne = node.products.length < 2;
  const why = worst.product && reason(node, worst, now);
  const runs = node.products.map(({ product, runs }) => h('div', {}, h('span', { class: 'muted' }, `${product} `), runs ?? 'nothing'));
  return h('tr', { role: 'row' },
    h('td', { role: 'cell', class: 'name' }, h('a', { href: link({ name: node.peer_id }), title: node.peer_id }, nameOf(node))),
    h('td', { role: 'cell', class: 'labels' }, labels(node)),
    h('td', { role: 'cell', class: 'version' }, runs.length > 0 ? runs : 'nothing'),
    h('td', { role: 'cell', class: 'why' }, state(worst.state), why && h('span', { class: 'reason' }, !isOne && `${worst.product}: `, why)),
    h('td', { role: 'cell', class: 'seen' }, seen(node, now)));
}

const COLUMNS = [['Machine', 'name'], ['Labels'], ['Runs', 'version'], ['State', ''], ['Seen', 'seen']];

function heading([text, sort], parameters) {
  const isSorted = sort !== undefined && (parameters.sort ?? '') === sort;
  return h('th', { role: 'columnheader', scope: 'col', 'aria-sort': isSorted && 'ascending' },
    sort === undefined ? text : h('a', { href: changed({ sort }) }, text));
}

function rows({ nodes, as_of }, parameters) {
  if (nodes.length === 0) return h('p', { class: 'empty' }, 'No machine matches.');
  return h('table', { role: 'table' },
    h('thead', { role: 'rowgroup' }, h('tr', { role: 'row' }, COLUMNS.map((column) => heading(column, parameters)))),
    h('tbody', { role: 'rowgroup' }, nodes.map((node) => row(node, as_of))));
}

function pages({ nodes, nodes_matching }, parameters) {
  const page = Number(parameters.page ?? 0);
  const first = page * PAGE;
  const all = plural(nodes_matching, 'machine');
  return h('p', { class: 'pages' },
    h('span', { role: 'status' }, nodes_matching > PAGE ? `${all}, ${count(first + 1)} to ${count(first + nodes.length)}` : all),
    page > 0 && h('a', { href: changed({ page: page - 1 }), rel: 'prev' }, 'Back'),
    first + PAGE < nodes_matching && h('a', { href: changed({ page: page + 1 }), rel: 'next' }, 'Next'));
}

// The table. `top` is shown above its rows.
export function table({ fleet }, parameters, top = search(parameters)) {
  return h('section', { class: 'machines', 'aria-label': 'Machines' },
    top,
    chips(parameters),
    fleet.nodes ? [rows(fleet, parameters), pages(fleet, parameters)] : h('p', { class: 'empty' }, 'Loading…'));
}

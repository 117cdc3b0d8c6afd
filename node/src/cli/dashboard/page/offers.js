// The offers of a channel, each as a row of its stages.

import { prose } from './command.js';
import { h, icon } from './dom.js';
import { count, duration, plural, when } from './format.js';

// The icon and the tone of each state of an offer.
const STATES = {
  yanked: ['gone', ''],
  halted: ['failed', 'bad'],
  good: ['current', ''],
  paused: ['blocked', 'warn'],
  no_canary: ['warning', 'warn'],
  awaits_success: ['installing', ''],
  failing: ['warning', 'warn'],
  soaking: ['waiting', ''],
  awaits_stages: ['warning', 'warn'],
};

// A button that asks, and then changes a channel. `version` is the release that the change is about.
export function button({ product, channel }, change, version, text) {
  const name = { pause: 'blocked', back: 'failed', advance: 'installing' }[change] ?? 'current';
  return h('button', { type: 'button', class: ['pause', 'back'].includes(change) && 'danger', 'data-change': JSON.stringify({ product, channel, version, change }) }, icon(name), text);
}

function target(to) {
  if (to === '100') return 'All machines';
  return /^\d+$/.test(to) ? `${to} %` : to;
}

function opening({ state, opens_at, delay_s }, index, offer, now) {
  if (state !== 'closed') return state === 'passed' ? 'Passed' : 'Open';
  if (opens_at) return `Opens ${when(opens_at, now)}`;
  return index > 0 && delay_s > 0 && offer.state !== 'halted' ? `Opens ${duration(delay_s)} after stage ${index}` : 'Closed';
}

function bar({ machines, succeeded, failed, installing }) {
  // One machine of thousands stays visible.
  const widths = Object.entries({ succeeded, installing, failed }).filter(([, number]) => number > 0).map(([name, number]) => [name, Math.max(2, (100 * number) / machines)]);
  const scale = 100 / Math.max(100, widths.reduce((sum, [, width]) => sum + width, 0));
  let x = 0;
  return h('svg', { class: 'bar', 'aria-hidden': 'true' }, widths.map(([name, width]) => {
    x += width * scale;
    return h('rect', { class: name, x: `${x - width * scale}%`, width: `${width * scale}%`, height: '100%' });
  }));
}

function results({ machines, succeeded, failed, installing }, isClosed) {
  if (machines === 0) return 'No machine';
  if (isClosed && succeeded + failed + installing === 0) return plural(machines, 'machine');
  return [
    h('b', {}, `${count(succeeded)} of ${count(machines)}`), ' succeeded',
    installing > 0 && `, ${count(installing)} installing`,
    failed > 0 && [', ', h('b', { class: 'failures' }, `${count(failed)} failed`)],
  ];
}

function stage(one, index, offer, now) {
  const { to, state, counts } = one;
  const isHalted = offer.state === 'halted' && state === 'open';
  const name = isHalted ? 'failed' : { passed: 'current', open: 'installing', closed: 'waiting' }[state];
  return h('li', { class: `stage ${isHalted ? 'halted' : state}` },
    h('p', { class: 'target' }, h('span', { class: 'muted' }, `${index + 1}`), target(to)),
    h('p', { class: 'opening' }, icon(name), isHalted ? 'Halted' : opening(one, index, offer, now)),
    counts && [bar(counts), h('p', { class: 'results' }, results(counts, state === 'closed'))]);
}

function action(row, { version, state, stages }) {
  if (state === 'halted') return button(row, 'forgive', version, `Resume ${version}`);
  const next = stages.findIndex((one) => one.state === 'closed');
  return next >= 0 && !['yanked', 'paused'].includes(state) && button(row, 'advance', version, `Open stage ${next + 1} now`);
}

// Lists the offers, newest first. An offer whose rollout is over takes one line.
export function offers(row, now, mayChange) {
  return h('ul', { class: 'offers' }, row.progress.offers.map((offer, at) => {
    const [name, tone] = STATES[offer.state] ?? ['behind', ''];
    const hasStages = offer.state !== 'yanked' && (offer.state !== 'good' || at === 0);
    return h('li', { class: `offer ${tone}` },
      h('div', { class: 'condition' },
        h('h3', {}, icon(name), h('b', {}, offer.version), offer.version === row.progress.last_known_good && h('span', { class: 'label' }, 'last known good')),
        h('p', {}, prose(offer.text, now)),
        mayChange && action(row, offer)),
      hasStages && h('ol', { class: 'stages' }, offer.stages.map((one, index) => stage(one, index, offer, now))));
  }));
}

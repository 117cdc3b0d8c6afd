// The course of a rollout: how many machines had installed the release by each time.

import { h } from './dom.js';
import { count, when } from './format.js';

const HEIGHT = 96;

// `installs`: times, each with the number of machines that had installed by then. The scale ends at the machines that
// the open stages have `reached`, so that a canary stage fills the chart, too.
export function rolloutChart({ since, installs, reached, now }) {
  const first = Math.min(Date.parse(since), Date.parse(installs[0][0]));
  const top = Math.max(reached, installs.at(-1)[1]);
  const x = (time) => Math.min(100, (100 * (Date.parse(time) - first)) / Math.max(1, Date.parse(now) - first));
  // The line goes up in steps: nothing is known between two reports.
  const path = `M0 100${installs.map(([time, number]) => `H${x(time)}V${100 - (100 * number) / top}`).join('')}H100`;
  return h('svg', { class: 'chart', height: HEIGHT + 22, 'aria-hidden': 'true' },
    [[0, top], [HEIGHT, 0]].map(([y, number]) => [
      h('line', { class: 'grid', x1: 0, x2: '100%', y1: y, y2: y }),
      h('text', { x: -8, y: y + 4, 'text-anchor': 'end' }, count(number))]),
    h('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', width: '100%', height: HEIGHT },
      h('path', { class: 'done', d: `${path}V100Z` }),
      h('path', { class: 'done-line', d: path })),
    h('text', { y: HEIGHT + 18 }, when(first, now)),
    h('text', { x: '100%', y: HEIGHT + 18, 'text-anchor': 'end' }, 'now'));
}

// The course of a rollout: how many machines were allowed to install, and how many did.

import { h } from './dom.js';
import { when } from './format.js';

const HEIGHT = 170;
// Width of a label of the time axis, in percent of the chart's width.
const ROOM = 22;

// `stages`: `{ percent, at }`. `installs`: times, each with the number of machines that had installed by then.
export function rolloutChart({ start, stages, installs, machines, now }) {
  const times = [start, now, ...stages.map((stage) => stage.at)].map((time) => Date.parse(time));
  const [first, last] = [Math.min(...times), Math.max(...times) + 1];
  const x = (time) => (100 * (Math.max(first, Date.parse(time)) - first)) / (last - first);
  const y = (share) => 100 - 100 * share;

  // Both lines go up in steps: nothing is known between two reports.
  const steps = (points, end) => {
    let [path, level] = [`M0 ${y(0)}`, 0];
    for (const [time, share] of points) {
      path += `H${x(time)}V${y(share)}`;
      level = share;
    }
    return { path: `${path}H${end}`, level };
  };
  const allowed = steps(stages.map(({ percent, at }) => [at, percent / 100]), 100);
  const done = steps(installs.map(([time, number]) => [time, number / machines]), x(now));
  // A label that does not fit is left out.
  let end = -ROOM;
  const label = (stage) => {
    const place = x(stage.at);
    if (place - end < ROOM) return null;
    end = place;
    const anchor = place > 100 - ROOM ? 'end' : 'start';
    return h('text', { x: `${place}%`, y: HEIGHT + 16, 'text-anchor': anchor }, `${stage.percent} % ${when(stage.at, now)}`);
  };
  return h('svg', { class: 'chart', height: HEIGHT + 24, 'aria-hidden': 'true' },
    [0, 0.5, 1].map((share) => h('line', { class: 'grid', x1: 0, x2: '100%', y1: HEIGHT * (1 - share), y2: HEIGHT * (1 - share) })),
    [0.5, 1].map((share) => h('text', { x: -8, y: HEIGHT * (1 - share) + 4, 'text-anchor': 'end' }, `${100 * share} %`)),
    h('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', width: '100%', height: HEIGHT },
      h('path', { class: 'done', d: `${done.path}V100Z` }),
      h('path', { class: 'done-line', d: done.path }),
      h('path', { class: 'allowed', d: allowed.path })),
    h('line', { class: 'now', x1: `${x(now)}%`, x2: `${x(now)}%`, y1: 0, y2: HEIGHT }),
    h('text', { x: `${x(now)}%`, dx: 6, y: HEIGHT - 8 }, 'now'),
    stages.map(label));
}

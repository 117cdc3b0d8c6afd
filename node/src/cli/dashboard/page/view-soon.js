// The to-do view: the findings of `doctor`, and the fleet's problems.

import { hint, prose } from './command.js';
import { h, icon } from './dom.js';
import { plural } from './format.js';
import { isPeer } from './machines.js';
import { link } from './url.js';
import { commands } from './view-rollout.js';

export const TITLE = 'Tasks';

const LEVELS = { problem: 'Now', warning: 'Soon' };

// Tasks, the most urgent first: `{ level, text, more }`.
function tasks(overview) {
  const { fleet, findings } = overview;
  const tasks = [];
  const add = (level, text, more) => tasks.push({ level, text, more });
  const machines = (number, text, filter) => {
    const who = isPeer(overview) ? 'This machine' : plural(number, 'machine');
    if (number > 0) add('warning', `${who} ${text}`, h('p', {}, h('a', { href: link({ ask: 'why', ...filter }) }, 'See what helps')));
  };
  for (const { product, channel, reason } of fleet.paused) {
    const isThis = (row) => row.product === product && row.channel === channel;
    const followed = fleet.channels.find(isThis);
    if (isPeer(overview) && !followed) continue;
    const row = overview.channels.find(isThis);
    add('problem', `${product} ${channel} is ${row?.is_halted && !row.pause ? 'halted' : 'paused'}${reason ? `: ${reason}` : ''}`, row && commands(row));
  }
  for (const { product, channel, counts } of fleet.channels) {
    const number = (state) => counts.reduce((sum, row) => sum + (row.state === state && !['pause', 'halt'].includes(row.gate) ? row.nodes : 0), 0);
    machines(number('unhealthy'), `cannot pass the health check of ${product} ${channel}`, { product, channel, state: 'unhealthy' });
    machines(number('failed'), `could not install the new release of ${product} ${channel}`, { product, channel, state: 'failed' });
    machines(number('blocked'), `cannot update ${product} ${channel} until an operator acts`, { product, channel, state: 'blocked' });
  }
  machines(fleet.states.gone ?? 0, 'did not connect for a long time', { state: 'gone' });
  for (const { level, text, hint: todo } of findings.filter(({ level }) => level !== 'ok')) {
    add(level, text, todo && hint(todo));
  }
  const rank = ({ level }) => (level === 'problem' ? 0 : 1);
  return tasks.sort((a, b) => rank(a) - rank(b));
}

export function answer(overview) {
  const all = tasks(overview);
  if (all.length === 0) return { text: 'Nothing' };
  const urgent = all.filter(({ level }) => level === 'problem').length;
  return urgent ? { text: `${plural(urgent, 'thing')} now`, tone: 'bad' } : { text: plural(all.length, 'thing'), tone: 'warn' };
}

export function render(overview) {
  const all = tasks(overview);
  const fine = overview.findings.filter(({ level }) => level === 'ok');
  return [
    h('p', { class: 'lead' }, all.length ? `${plural(all.length, 'thing needs', 'things need')} you.` : 'Nothing. All is well.'),
    h('ul', { class: 'tasks' }, all.map(({ level, text, more }) => h('li', { class: `card ${level}` },
      h('p', { class: `level ${level}` }, icon(level === 'problem' ? 'failed' : 'warning'), LEVELS[level]),
      h('div', {}, h('p', { class: 'text' }, prose(text, overview.as_of)), more)))),
    fine.length > 0 && h('details', {}, h('summary', {}, `${plural(fine.length, 'check is', 'checks are')} fine`),
      h('ul', { class: 'fine' }, fine.map(({ text }) => h('li', {}, icon('current'), h('span', {}, prose(text, overview.as_of)))))),
  ];
}

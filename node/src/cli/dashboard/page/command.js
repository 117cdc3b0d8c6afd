// Commands that the user can copy to a terminal. Some messages of nodes contain commands, too.

import { h } from './dom.js';
import { readable } from './format.js';

export function command(text, line) {
  return h('p', { class: 'command' }, text && h('span', {}, text),
    h('code', {}, line), h('button', { type: 'button', 'data-copy': line, 'aria-label': `Copy the command ${line}` }, 'Copy'));
}

// A hint of the node, such as `do this: updraft that`. The command in it can be copied.
export function hint(text) {
  const found = /^(?:(.*): )?(updraft [a-z].*)$/.exec(text);
  if (!found || !/ (--|[a-z]+ [A-Za-z]+$)/.test(found[2])) return h('p', {}, prose(text));
  return command(found[1] ? `${found[1]}:` : null, found[2]);
}

// Formats a message of a node: its times, and its commands, which are between backquotes.
export function prose(text, now) {
  // The node names the machines that it knows. Of others, the end of the id is enough.
  const parts = (now ? readable(text, now) : text).replace(/\b12D3KooW\w{36}(?=\w{8}\b)/g, '').split('`');
  return parts.map((part, at) => (at % 2 === 1 && at < parts.length - 1 ? h('code', {}, part) : part));
}

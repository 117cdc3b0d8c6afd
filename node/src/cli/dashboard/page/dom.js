// Makes elements, and changes the page without losing focus, selection or scroll position.

const SVG = new Set(['svg', 'use', 'g', 'path', 'rect', 'line', 'text', 'circle']);

// Creates an element. Text is never parsed as HTML.
export function h(tag, attributes, ...children) {
  const element = SVG.has(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value !== null && value !== undefined && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...nodes(children));
  return element;
}

function nodes(children) {
  return children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);
}

export function icon(name) {
  return h('svg', { class: `icon ${name}`, 'aria-hidden': 'true' }, h('use', { href: `#i-${name}` }));
}

// Makes `parent` show `children`. Elements that are there already are changed, not replaced.
export function show(parent, ...children) {
  const wanted = document.createElement('div');
  wanted.append(...nodes(children));
  match(parent, wanted);
}

function match(parent, wanted) {
  const next = [...wanted.childNodes];
  next.forEach((node, at) => {
    const there = parent.childNodes[at];
    if (!there) parent.append(node);
    else if (there.nodeName !== node.nodeName || there.id !== node.id) there.replaceWith(node);
    else if (node.nodeType === Node.TEXT_NODE) {
      if (there.data !== node.data) there.data = node.data;
    } else change(there, node);
  });
  while (parent.childNodes.length > next.length) parent.lastChild.remove();
}

function change(there, node) {
  for (const { name } of [...there.attributes]) {
    // Only the user opens and closes a `details` element.
    if (!node.hasAttribute(name) && name !== 'open') there.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (name !== 'open' && there.getAttribute(name) !== value) there.setAttribute(name, value);
  }
  match(there, node);
  if ('value' in node && there !== document.activeElement && there.value !== node.value) there.value = node.value;
}

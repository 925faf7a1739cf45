// A small virtual DOM. Strings always become text nodes, so data cannot become markup. Updates change the document in
// place, so focus, text selection and scroll positions survive them.

/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>} Props */
/** @typedef {{ tag: string, props: Props, children: (VNode | string)[] }} VNode */
/** @typedef {VNode | string | false | null | undefined | Children} Child */
/** @typedef {{ [index: number]: Child, length: number, flat: unknown }} Children An array; JSDoc cannot recurse on []. */

const SVG_TAGS = new Set(['svg', 'path', 'line', 'rect']);
/** Control characters and bidirectional overrides, which could hide or reorder the text around them. */
// eslint-disable-next-line no-control-regex
const INVISIBLE = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/** @type {WeakMap<Node, VNode>} */
const rendered = new WeakMap();

/**
 * Describes an element. A `key` prop identifies it among its siblings, and a prop such as `onclick` is a handler.
 * @param {string} selector A tag with optional classes, such as `span.badge.ok`.
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {VNode}
 */
export function h(selector, props, ...children) {
  const [tag = 'div', ...classes] = selector.split('.');
  return { tag, props: { class: classes.join(' ').trim() || null, ...props }, children: flatten(children) };
}

/** Asks the application to render again, after a change of local state. */
export function redraw() {
  dispatchEvent(new Event('flota:redraw'));
}

/**
 * Makes the children of `parent` match `content`.
 * @param {Element} parent
 * @param {Child} content
 */
export function render(parent, content) {
  patchChildren(parent, flatten([content]));
}

/**
 * Absent children become empty text, so that their siblings keep their positions when they appear.
 * @param {Child[]} children
 */
function flatten(children) {
  const flat = /** @type {unknown[]} */ (children).flat(Infinity);
  return /** @type {(VNode | string)[]} */ (flat.map((child) => child || ''));
}

/**
 * @param {Element} parent
 * @param {(VNode | string)[]} children
 */
function patchChildren(parent, children) {
  /** @type {Map<string, ChildNode[]>} */
  const reusable = new Map();
  for (const node of parent.childNodes) {
    const id = identity(rendered.get(node) ?? '');
    reusable.set(id, [...(reusable.get(id) ?? []), node]);
  }
  const nodes = children.map((child) => patch(reusable.get(identity(child))?.shift() ?? create(child), child));
  for (const unused of reusable.values()) unused.forEach((node) => node.remove());
  arrange(parent, nodes);
}

/** @param {VNode | string} child */
function identity(child) {
  if (typeof child === 'string') return '';
  return `${child.tag} ${child.props.key ?? String(child.props.class).split(' ')[0]}`;
}

/** @param {VNode | string} child */
function create(child) {
  if (typeof child === 'string') return document.createTextNode('');
  const namespace = SVG_TAGS.has(child.tag) ? 'http://www.w3.org/2000/svg' : 'http://www.w3.org/1999/xhtml';
  return document.createElementNS(namespace, child.tag);
}

/**
 * @param {ChildNode} node
 * @param {VNode | string} child
 */
function patch(node, child) {
  if (typeof child === 'string') {
    const text = child.replace(INVISIBLE, (character) => `\\u{${character.charCodeAt(0).toString(16)}}`);
    // Selected text keeps its old value until the user has copied it.
    if (node.nodeValue !== text && !isSelected(node)) node.nodeValue = text;
    return node;
  }
  const element = /** @type {Element} */ (node);
  const before = rendered.get(element)?.props ?? {};
  rendered.set(element, child);
  patchChildren(element, child.children);
  for (const name of Object.keys({ ...before, ...child.props })) setProp(element, name, child.props[name], before[name]);
  return element;
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {Props[string]} value
 * @param {Props[string]} before
 */
function setProp(element, name, value, before) {
  if (name === 'key') return;
  if (name === 'value' && element.matches('input, select')) {
    if (element !== document.activeElement) Reflect.set(element, name, value);
  } else if (name.startsWith('on') || name === 'checked' || name === 'indeterminate') {
    Reflect.set(element, name, value);
  } else if (value !== before) {
    if (value === null || value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : String(value));
  }
}

/**
 * Puts `nodes` in order. Moving a node drops its focus and selection, so the others move around such a node.
 * @param {Element} parent
 * @param {ChildNode[]} nodes
 */
function arrange(parent, nodes) {
  let next = parent.firstChild;
  for (const node of nodes) {
    const stays = node === next || (node.parentNode === parent && isInUse(node));
    if (stays) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node} node */
function isInUse(node) {
  return node.contains(document.activeElement) || isSelected(node) || (node instanceof HTMLDialogElement && node.open);
}

/** @param {Node} node */
function isSelected(node) {
  const selection = getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(node, true);
}

// The parts that several views share.

import { h } from './dom.js';
import { duration, number, rate, relative, utc } from './format.js';
import { href, hrefWith, setParams } from './route.js';

/** @import { Child, Props } from './dom.js' */
/** @import { Flow, Level, Paged, Route, Status, Traffic } from './types.js' */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} label
 * @property {(row: Row) => Child} cell
 * @property {string} [style] Classes, separated by dots: `num` aligns right, and `wide` fills a row on a phone.
 * @property {Child} [head] Replaces the label in the heading.
 * @property {'ascending' | 'descending' | false} [order]
 */

/** @type {Record<Flow, string>} */
const FLOWS = {
  idle: 'Idle',
  flowing: 'Flowing',
  waiting: 'Waiting',
  no_groups: 'No groups',
  paused: 'Paused',
  throttled: 'Throttled',
  behind: 'Behind',
  failing: 'Failing',
  stalled: 'Stalled',
  no_consumers: 'No consumers',
  stranded: 'Stranded',
};

/** @type {Record<Level, [string, string]>} */
const ICONS = {
  ok: ['OK', 'M6 10.5l2.7 2.7L14 7.5'],
  info: ['Note', 'M10 9.5v5M10 6v.01'],
  warn: ['Warning', 'M10 5.5v5M10 14v.01'],
  error: ['Error', 'M7 7l6 6M13 7l-6 6'],
};

const TYPING_PAUSE_MS = 200;
let typing = 0;

/** @param {Level} level */
export function icon(level) {
  const [label, d] = ICONS[level];
  const props = { viewBox: '0 0 20 20', role: 'img', 'aria-label': label };
  return h(`svg.icon.${level}`, props, h('rect', { width: 20, height: 20, rx: 10 }), h('path', { d }));
}

/**
 * @param {Level} level
 * @param {string} text
 */
export function badge(level, text) {
  return h(`span.badge.${level}`, null, text);
}

/** @param {{ flow: Flow, level: Level }} state */
export function flowBadge({ flow, level }) {
  return badge(level, FLOWS[flow]);
}

/**
 * @param {Child} title
 * @param {[string, string] | null} parent The label and address of the view above this one.
 * @param {Child[]} extras
 */
export function heading(title, parent, ...extras) {
  const crumb = parent && h('a.crumb', { href: parent[1] }, parent[0]);
  return h('div.heading', null, crumb, h('h1', null, title), extras);
}

/**
 * @param {string} title
 * @param {Child} aside
 * @param {Child[]} content
 */
export function card(title, aside, ...content) {
  const header = h('header', null, h('h2', null, title), aside);
  return h('section.card', { key: title, 'aria-label': title }, header, content);
}

/**
 * @param {Level} level
 * @param {Child[]} content
 */
export function notice(level, ...content) {
  return h(`div.notice.${level}`, null, icon(level), h('p', null, content));
}

/**
 * @param {string} title
 * @param {Child[]} explanation
 */
export function empty(title, ...explanation) {
  return h('div.empty', null, h('strong', null, title), h('p', null, explanation));
}

/**
 * Shows the parts of `text` between backticks as code.
 * @param {string} text
 */
export function prose(text) {
  return text.split('`').map((part, index) => (index % 2 ? h('code', null, part) : part));
}

/**
 * @param {number} ms
 * @param {Status} status
 */
export function when(ms, status) {
  return h('span', { title: utc(ms) }, relative(ms, status.now_ms));
}

/**
 * A count for a table cell. Zeros are dimmed, so that the other figures stand out.
 * @param {number | null} value
 */
export function figure(value, isLowerBound = false) {
  return h('span', { class: value ? null : 'muted' }, number(value, isLowerBound));
}

/**
 * On a phone, each row becomes a block of labelled values.
 * @template Row
 * @param {string} label
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {(row: Row) => Props} rowProps Must include a `key`.
 */
export function table(label, columns, rows, rowProps) {
  const heads = columns.map((column) =>
    h(`th.${column.style ?? ''}`, { scope: 'col', 'aria-sort': column.order }, column.head ?? column.label),
  );
  const cells = (/** @type {Row} */ row) =>
    columns.map((column) => h(`td.${column.style ?? ''}`, { 'data-label': column.label }, column.cell(row)));
  return h('div.table', null,
    h('table', { 'aria-label': label },
      h('thead', null, h('tr', null, heads)),
      h('tbody', null, rows.map((row) => h('tr', rowProps(row), cells(row))))));
}

/**
 * @param {Paged} paged
 * @param {Child} summary
 */
export function pager({ page, pages }, summary) {
  const step = (/** @type {string} */ label, /** @type {number} */ to) => {
    const exists = to >= 1 && to <= pages;
    // A disabled button would lose the focus on the last page.
    const onclick = () => exists && setParams({ page: String(to) });
    return h('button', { key: label, 'aria-disabled': String(!exists), onclick }, label);
  };
  return h('footer.pager', null,
    h('span.summary', null, summary),
    pages > 1 && [step('Previous', page - 1), h('span', null, `Page ${page} of ${pages}`), step('Next', page + 1)]);
}

/**
 * A text field for the parameter `q`.
 * @param {string} label
 * @param {Route} route
 */
export function searchBox(label, route) {
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    clearTimeout(typing);
    typing = setTimeout(() => target.isConnected && setParams({ q: target.value, page: '' }), TYPING_PAUSE_MS);
  };
  const props = { type: 'search', placeholder: label, 'aria-label': label, 'aria-keyshortcuts': '/', maxlength: 200 };
  return h('input.search', { ...props, spellcheck: 'false', value: route.params.q ?? '', oninput });
}

/**
 * A drop-down list for a parameter.
 * @param {string} label
 * @param {string} param
 * @param {string} value
 * @param {[string, string][]} options Values with their labels.
 */
export function choice(label, param, value, options) {
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) =>
    setParams({ [param]: target.value, page: '' });
  const items = options.map(([option, text]) => h('option', { key: option, value: option }, text));
  return h('select', { key: param, name: param, 'aria-label': label, value, onchange }, items);
}

/**
 * The main figures of the fleet, or of the topic with this name.
 * @param {Traffic} traffic
 * @param {string | null} topic `null` for channels and list queues, whose messages the page cannot list.
 */
export function tiles({ counts, ...traffic }, topic) {
  /** @type {(label: string, value: string, note: string, link?: string | null, level?: string) => Child} */
  const tile = (label, value, note, link, level = '') =>
    h(`${link ? 'a' : 'div'}.tile.${level}`, { key: label, href: link, 'data-label': label },
      h('span.label', null, label), h('b', null, value), h('span.note', null, note));
  const list = (/** @type {string} */ section) => (topic === null ? null : href(section, topic));
  const jobs = (/** @type {string} */ state) => (topic ? href('jobs', topic, { state }) : null);
  const oldest = traffic.oldest_ms === null ? 'not yet delivered' : `oldest ${duration(traffic.oldest_ms)}`;
  const retrying = counts.retrying ? `${number(counts.retrying)} more to retry` : 'being handled';
  const overdue = counts.overdue ? `${number(counts.overdue)} overdue` : 'due later';
  return h('div.tiles', null,
    tile('Sent', rate(traffic.send_rate), `${number(counts.length)} stored`),
    tile('Consumed', rate(traffic.consume_rate), 'by all groups'),
    tile('Lag', number(counts.lag, traffic.lag_is_lower_bound), oldest, jobs('waiting')),
    tile('Pending', number(counts.pending), retrying, jobs('running')),
    tile('Scheduled', number(counts.scheduled), overdue, list('scheduled')),
    tile('Dead letters', number(counts.dead), 'rejected or failed', list('dead-letters'), counts.dead ? 'error' : ''));
}

/**
 * A modal panel that is open while the given parameters are in the address.
 * @param {string} title
 * @param {string[]} params
 * @param {Child} content
 * @param {Child} actions
 */
export function drawer(title, params, content, actions) {
  const close = () => setParams(Object.fromEntries(params.map((param) => [param, ''])));
  const dismiss = (/** @type {{ target: Element }} */ { target }) => target.closest('dialog')?.close();
  // A click on the backdrop has the dialog itself as its target.
  const onclick = (/** @type {{ target: Element }} */ event) => event.target.matches('dialog') && dismiss(event);
  return h('dialog.drawer', { 'aria-label': title, onclose: close, onclick },
    h('div.panel', null,
      h('header', null, h('h2', null, title), h('button', { onclick: dismiss }, 'Close')),
      h('div.content', null, content),
      actions && h('footer', null, actions)));
}

/**
 * A link that opens a `drawer`.
 * @param {Route['params']} params
 * @param {Child} text
 */
export function drawerLink(params, text) {
  return h('a.open', { href: hrefWith(params) }, text);
}

/**
 * A list of names with values. Pairs without a value are left out.
 * @param {[string, Child][]} pairs
 */
export function facts(pairs) {
  const shown = pairs.filter(([, value]) => value !== null);
  return h('dl.facts', null, shown.map(([name, value]) => [h('dt', null, name), h('dd', null, value)]));
}

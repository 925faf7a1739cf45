// The column and the filter for the names of tasks. Topics without tasks show neither.

import { h } from './dom.js';
import { UNKNOWN } from './format.js';
import { hrefWith, setParams } from './route.js';

/** @import { Route } from './types.js' */
/** @typedef {{ task: string | null }} Row */

/**
 * The column, if one of the rows is a task.
 * @param {Row[]} rows
 * @param {boolean} hasFilter Whether a click on a name filters the view.
 * @returns {import('./widgets.js').Column<Row>[]}
 */
export function taskColumn(rows, hasFilter) {
  const cell = (/** @type {Row} */ { task }) => {
    if (task === null) return h('span.muted', null, UNKNOWN);
    return hasFilter ? h('a', { href: hrefWith({ task, page: '' }), title: task }, task) : h('span', { title: task }, task);
  };
  return rows.some((row) => row.task !== null) ? [{ label: 'Task', style: 'task.full', cell }] : [];
}

/**
 * A text field for the parameter `task`. It takes any name, because a listing has only some of a topic's messages.
 * @param {string[]} names The names to suggest.
 * @param {Route} route
 */
export function taskFilter(names, { params: { task = '' } }) {
  /** @typedef {{ target: HTMLInputElement }} Edit */
  const onchange = (/** @type {Edit} */ { target }) => setParams({ task: target.value.trim(), page: '' });
  // A part of a name matches nothing, and would make the brokers search, so typing applies only an empty field.
  const oninput = (/** @type {Edit} */ edit) => edit.target.value === '' && onchange(edit);
  const props = { type: 'search', placeholder: 'All tasks', 'aria-label': 'Task', list: 'tasks', spellcheck: 'false', maxlength: 100 };
  return (names.length > 0 || task !== '') && [
    h('input.task', { ...props, value: task, onchange, oninput }),
    h('datalist', { id: 'tasks' }, names.map((name) => h('option', { key: name, value: name }))),
  ];
}

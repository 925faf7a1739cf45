// The dead letters of one topic: search, details, replay and drop.

import { asApiError, get, send, withQuery } from '../api.js';
import { change, hideToast, showToast } from '../changes.js';
import { h, redraw } from '../dom.js';
import { count, number, relative, sentence, utc } from '../format.js';
import { contents, preview } from '../payload.js';
import { href, hrefWith, topicHref } from '../route.js';
import { taskColumn, taskFilter } from '../tasks.js';
import { choice, drawer, drawerLink, empty, facts, heading, notice, pager, searchBox, table, when } from '../widgets.js';

/** @import { Contents, Letter, LetterKey, LetterList, Route, Status, View } from '../types.js' */

/** The server's limit on the words of a search. */
const MOST_SEARCH_WORDS = 8;

/**
 * The selected dead letters. A change of topic, search or window clears them, so that an action cannot include dead
 * letters that the user no longer sees.
 * @type {{ scope: string, keys: Map<string, LetterKey> }}
 */
let selection = { scope: '', keys: new Map() };
/** The dead letter in the drawer. @type {{ path: string, letter?: Letter & Contents, error?: string }} */
let opened = { path: '' };
let isCounting = false;

/** @type {View<LetterList>} */
export const deadLetters = {
  title: (route) => `Dead letters of ${route.name}`,
  request: (route) => listPath(route, { page: route.params.page }),
  render(data, route, status) {
    if (selection.scope !== listPath(route)) selection = { scope: listPath(route), keys: new Map() };
    const group = route.params.group ?? '';
    const groups = new Set([...data.groups.map(({ text }) => text).sort(), group].filter(Boolean));
    /** @type {[string, string][]} */
    const options = [...groups].map((name) => [name, `Group ${name}`]);
    const none = data.searched ? empty('No dead letter matches', 'Change the search to see more.') : empty('No dead letters');
    return [
      heading(route.name, ['Dead letters', href('dead-letters')],
        h('p.subtitle', null, `${count(data.total, 'dead letter')}, newest first. `,
          h('a', { href: topicHref(route.name) }, 'View topic'))),
      h('div.card', null,
        h('div.toolbar', null,
          searchBox('Search reason, body, headers or id', route),
          taskFilter(data.tasks, route),
          choice('Group', 'group', group, [['', 'All groups'], ...options]),
          status.allow_changes && data.total > 0 && h('button', { onclick: () => replayAll(route) }, 'Replay all matching')),
        data.matches > 1 && reasons(data),
        status.allow_changes && data.matches > 0 && actions(data, route),
        data.matches > 0 ? letterTable(data, status) : none,
        pager(data, summary(data, route))),
      details(route, status),
    ];
  },
};

/**
 * @param {Route} route
 * @param {Route['params']} extra
 */
function listPath({ name, params: { q, group, task, before } }, extra = {}) {
  return withQuery('api/dead-letters', { topic: name, q, group, task, before, ...extra });
}

/** @param {LetterKey} letter */
function keyOf({ broker, entry }) {
  return `${broker} ${entry}`;
}

/**
 * @param {LetterKey[]} letters
 * @param {boolean} isSelected
 */
function select(letters, isSelected) {
  for (const { broker, entry } of letters) {
    if (isSelected) selection.keys.set(keyOf({ broker, entry }), { broker, entry });
    else selection.keys.delete(keyOf({ broker, entry }));
  }
  redraw();
}

/** @param {LetterList} data */
function reasons(data) {
  const chips = data.reasons.map(({ text, count: total }) => {
    const q = text.replace(/…$/, '').trim().split(/\s+/).slice(0, MOST_SEARCH_WORDS).join(' ');
    return h('a.chip', { key: text, href: hrefWith({ q, page: '' }) }, h('span', null, text || 'no reason'), h('b', null, number(total)));
  });
  return h('div.reasons', null, h('span.muted', null, 'Top reasons'), chips);
}

/**
 * @param {LetterList} data
 * @param {Route} route
 */
function summary({ matches, searched, older }, { params: { before } }) {
  const scope = before ? 'older dead letters' : older ? 'newest dead letters' : 'dead letters';
  return [
    `${number(matches)} of ${number(searched)} ${scope} `,
    before && h('a', { key: 'newest', href: hrefWith({ before: '', page: '' }) }, 'Back to newest'),
    older && h('a', { key: 'older', href: hrefWith({ before: older, page: '' }) }, 'Search older'),
  ];
}

/**
 * @param {LetterList} data
 * @param {Route} route
 */
function actions(data, route) {
  const keys = [...selection.keys.values()];
  const selectAll = async () => {
    const { scope } = selection;
    try {
      const all = await get(listPath(route, { keys: 'true' }));
      if (selection.scope === scope) select(all.keys, true);
    } catch (error) {
      showToast('error', sentence(asApiError(error).message));
    }
  };
  return h('div.actions', null,
    h('span.selected', null, `${number(keys.length)} selected`),
    h('button.quiet', { key: 'all', onclick: selectAll }, `Select all ${number(data.matches)}`),
    keys.length > 0 && h('button.quiet', { key: 'none', onclick: () => select(keys, false) }, 'Clear'),
    h('span.buttons', null, sweepButtons(route.name, keys)));
}

/**
 * Counts the matches in all windows, and after a confirmation replays exactly those.
 * @param {Route} route
 */
async function replayAll({ name: topic, params: { q, group, task } }) {
  if (isCounting) return;
  isCounting = true;
  showToast('info', 'Counting the matching dead letters…');
  const filter = { topic, q, group: group || undefined, task: task || undefined };
  /** @type {{ matches: number, until: object, missed: string[] } | void} */
  const found = await send('api/dead-letters/count', filter).catch((error) => showToast('error', sentence(asApiError(error).message)));
  isCounting = false;
  if (!found) return;
  const missed = found.missed.length ? ` Dead letters on ${found.missed.join(', ')} could not be read, and are left out.` : '';
  if (found.matches === 0) return showToast(missed ? 'warn' : 'info', `No dead letter matches.${missed}`);
  hideToast();
  const owners = `${task ? `of task ${task} and ` : ''}${group ? `of group ${group}` : 'of all groups'}`;
  const which = `${owners}${q?.trim() ? ` that contain “${q.trim()}”` : ''}`;
  const text = `All dead letters ${which} are delivered again, each only to the group in which it failed.${missed}`;
  const question = { title: `Replay ${count(found.matches, 'dead letter')}?`, text, button: 'Replay all' };
  const describe = (/** @type {{ replayed: number }} */ { replayed }) =>
    `Replayed ${replayed === found.matches ? '' : `${number(replayed)} of `}${count(found.matches, 'dead letter')}.`;
  if (await change('api/dead-letters/replay-all', { ...filter, until: found.until }, question, describe)) {
    select([...selection.keys.values()], false);
  }
}

/**
 * @param {string} topic
 * @param {LetterKey[]} letters
 */
function sweepButtons(topic, letters) {
  const what = count(letters.length, 'dead letter');
  const questions = {
    replay: { title: `Replay ${what}?`, text: 'Each message is delivered again, only to the group in which it failed.', button: 'Replay' },
    drop: { title: `Drop ${what}?`, text: 'A dropped message is deleted permanently.', button: 'Drop', isDestructive: true },
  };
  const describe = (/** @type {{ replayed?: number, dropped?: number, gone: number }} */ { replayed, dropped = 0, gone }) =>
    `${replayed === undefined ? 'Dropped' : 'Replayed'} ${count(replayed ?? dropped, 'dead letter')}.` +
    (gone ? ` Another client had already removed ${number(gone)}.` : '');
  const sweep = (/** @type {'replay' | 'drop'} */ verb) => async () => {
    if (letters.length === 0) return;
    if (await change(`api/dead-letters/${verb}`, { topic, letters }, questions[verb], describe)) select(letters, false);
  };
  const props = { 'aria-disabled': String(letters.length === 0) };
  return [
    h('button.primary', { ...props, onclick: sweep('replay') }, 'Replay'),
    h('button.risky', { ...props, onclick: sweep('drop') }, 'Drop'),
  ];
}

/**
 * @param {LetterList} data
 * @param {Status} status
 */
function letterTable({ letters }, status) {
  const isSelected = (/** @type {Letter} */ letter) => selection.keys.has(keyOf(letter));
  const checkbox = (/** @type {string} */ label, /** @type {Letter[]} */ some) => {
    const checked = some.every(isSelected);
    const state = { checked, indeterminate: !checked && some.some(isSelected) };
    return h('input', { type: 'checkbox', 'aria-label': label, ...state, onchange: () => select(some, !checked) });
  };
  /** @type {import('../widgets.js').Column<Letter>[]} */
  const columns = [
    { label: 'Reason', style: 'text.wide', cell: ({ broker, entry, reason }) => drawerLink({ broker, entry }, reason || 'no reason') },
    ...taskColumn(letters, true),
    { label: 'Body', style: 'text.wide', cell: (letter) => preview(letter.body) },
    { label: 'Group', style: 'name', cell: (letter) => letter.group },
    { label: 'Attempts', style: 'num', cell: (letter) => number(letter.attempts) },
    { label: 'Failed', style: 'num', cell: (letter) => when(letter.dead_ms, status) },
  ];
  if (status.allow_changes) {
    const cell = (/** @type {Letter} */ letter) => checkbox(`Select ${letter.id} of group ${letter.group}`, [letter]);
    columns.unshift({ label: 'Select', style: 'check', head: checkbox('Select this page', letters), cell });
  }
  return table('Dead letters', columns, letters, (letter) => ({ key: keyOf(letter), class: isSelected(letter) ? 'selected' : null }));
}

/**
 * @param {Route} route
 * @param {Status} status
 */
function details({ name: topic, params: { broker, entry, before } }, status) {
  const path = broker && entry ? withQuery('api/dead-letter', { topic, broker, entry, before }) : '';
  if (opened.path !== path) open(path);
  if (!broker || !entry) return null;
  const { letter, error } = opened;
  const time = (/** @type {number} */ ms) => `${utc(ms)} (${relative(ms, status.now_ms)})`;
  const content = letter && [
    h('h3', null, 'Reason'),
    h('pre.reason', null, letter.reason),
    facts([
      ['Message id', h('span.mono', null, letter.id)],
      ['Task', letter.task],
      ['Group', letter.group],
      ['Attempts', number(letter.attempts)],
      ['Sent', time(letter.first_ms)],
      ['Failed', time(letter.dead_ms)],
      ['Stored on', `${letter.broker}, from partition ${letter.partition}`],
    ]),
    contents(letter),
  ];
  const waiting = error ? notice('warn', error) : h('p.loading', null, 'Loading…');
  const buttons = letter && status.allow_changes && sweepButtons(topic, [{ broker, entry }]);
  return drawer('Dead letter', ['broker', 'entry'], content ?? waiting, buttons);
}

/**
 * Fetches a dead letter once; it cannot change.
 * @param {string} path
 */
async function open(path) {
  /** @type {typeof opened} */
  const request = { path };
  opened = request;
  if (!path) return;
  try {
    request.letter = await get(path);
  } catch (error) {
    request.error = sentence(asApiError(error).message);
  }
  redraw();
}

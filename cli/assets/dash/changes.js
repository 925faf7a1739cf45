// Sends changes to the server, after a confirmation if one is needed, and shows the result.

import { asApiError, send } from './api.js';
import { h, redraw } from './dom.js';
import { sentence } from './format.js';
import { icon } from './widgets.js';

/** @import { Level } from './types.js' */
/** @typedef {{ title: string, text: string, button: string, isDestructive?: boolean }} Question */

const TOAST_MS = 8000;

/** @type {(Question & { answer: (confirmed: boolean) => void }) | null} */
let question = null;
/** @type {{ level: Level, text: string } | null} */
let toast = null;
let toastTimer = 0;
let isBusy = false;

/**
 * Returns whether the server made the change. Only one change runs at a time, so a double click does not repeat it.
 * @param {string} path
 * @param {object} body
 * @param {Question | null} confirmation
 * @param {(result: any) => string} describe
 */
export async function change(path, body, confirmation, describe) {
  if (isBusy) return false;
  isBusy = true;
  try {
    if (confirmation && !(await ask(confirmation))) return false;
    // An open drawer would cover the result.
    document.querySelectorAll('dialog').forEach((dialog) => dialog.close());
    showToast('info', 'Working…');
    const result = await send(path, body);
    const missed = result.missed?.length ? ` Not reached: ${result.missed.join(', ')}.` : '';
    showToast(missed ? 'warn' : 'ok', describe(result) + missed);
    return true;
  } catch (error) {
    const { code, message } = asApiError(error);
    showToast('error', sentence(message) + (code === 'unreachable' ? ' The change may have been made.' : ''));
    return false;
  } finally {
    isBusy = false;
    dispatchEvent(new Event('flota:reload'));
  }
}

/**
 * A button that ends the delay of a retry or a scheduled message.
 * @param {string} path
 * @param {{ topic: string, id: string, group?: string | null, task?: string }} body
 * @param {string} text Explains the effect.
 */
export function runNowButton(path, body, text) {
  const describe = (/** @type {{ run: number }} */ { run }) =>
    run ? 'The message is ready for its next consumer.' : 'Nothing was changed: the message was not found, and may have been delivered.';
  const onclick = () => change(path, body, { title: 'Run this message now?', text, button: 'Run now' }, describe);
  return h('button.small', { key: 'run', 'aria-label': `Run now ${body.id}`, onclick }, 'Run now');
}

/**
 * A success disappears after a while. Anything else stays until it is dismissed or replaced.
 * @param {Level} level
 * @param {string} text
 */
export function showToast(level, text) {
  toast = { level, text };
  clearTimeout(toastTimer);
  if (level === 'ok') toastTimer = setTimeout(hideToast, TOAST_MS);
  redraw();
}

/** The confirmation dialog and the result of the last change. */
export function changeOverlays() {
  const dismiss = h('button.quiet', { onclick: hideToast }, 'Dismiss');
  return [
    question && confirmDialog(question),
    h('div.toasts', { role: 'status' }, toast && h('div.toast', null, icon(toast.level), h('p', null, toast.text), dismiss)),
  ];
}

export function hideToast() {
  toast = null;
  redraw();
}

/**
 * @param {Question} confirmation
 * @returns {Promise<boolean>}
 */
function ask(confirmation) {
  return new Promise((answer) => {
    question = { ...confirmation, answer };
    redraw();
  });
}

/** @param {NonNullable<typeof question>} open */
function confirmDialog({ title, text, button, isDestructive, answer }) {
  const onclose = (/** @type {{ target: HTMLDialogElement }} */ { target }) => {
    question = null;
    answer(target.returnValue === 'yes');
    redraw();
  };
  const closeWith = (/** @type {string} */ value) => (/** @type {{ target: Element }} */ { target }) =>
    target.closest('dialog')?.close(value);
  // The first button gets the focus, so Enter alone changes nothing.
  return h('dialog.confirm', { role: 'alertdialog', 'aria-label': title, onclose },
    h('h2', null, title),
    h('p', null, text),
    h('footer', null,
      h('button', { onclick: closeWith('no') }, 'Go back'),
      h(`button.${isDestructive ? 'danger' : 'primary'}`, { onclick: closeWith('yes') }, button)));
}

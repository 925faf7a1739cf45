// The frame around every view: navigation, the freshness of the data, and the sign-in form.

import { asApiError, send } from './api.js';
import { h, redraw } from './dom.js';
import { clock, compact, count, duration, sentence } from './format.js';
import { href } from './route.js';
import { notice, prose } from './widgets.js';

/** @import { Route, Status } from './types.js' */
/**
 * @typedef {object} Connection
 * @property {Status | null} status From the last successful request.
 * @property {'connecting' | 'live' | 'paused' | 'stale' | 'offline'} state
 * @property {number} ageMs The age of the figures on the page.
 */

const STATES = { connecting: 'Connecting', live: 'Live', paused: 'Paused', stale: 'Stale', offline: 'Offline' };

let signInError = '';

/**
 * @param {Route} route
 * @param {Connection} connection
 * @param {() => void} togglePause
 */
export function topBar(route, { status, state }, togglePause) {
  /** @type {(section: string, label: string, total?: number, isAlert?: boolean) => import('./dom.js').Child} */
  const tab = (section, label, total, isAlert) =>
    h('a', { key: label, href: href(section), 'aria-current': route.section === section && 'page' },
      label, total ? h(`span.count.${isAlert ? 'error' : ''}`, null, compact(total)) : null);
  const skip = () => document.querySelector('main')?.focus();
  return h('header.top', null,
    h('button.skip', { onclick: skip }, 'Skip to content'),
    brand(),
    h('nav', { 'aria-label': 'Views' },
      tab('', 'Overview'),
      tab('brokers', 'Brokers', status?.brokers, Boolean(status?.unread_brokers)),
      tab('topics', 'Topics', status?.topics),
      tab('dead-letters', 'Dead letters', status?.dead, true),
      tab('scheduled', 'Scheduled', status?.scheduled),
      tab('recurring', 'Recurring')),
    h('div.session', null,
      h(`span.state.${state}`, null, STATES[state]),
      h('button.quiet', { onclick: togglePause }, state === 'paused' ? 'Unfreeze view' : 'Freeze view'),
      status?.has_token && h('button.quiet', { key: 'out', onclick: signOut }, 'Sign out')));
}

/**
 * Says when the figures are old or incomplete.
 * @param {Connection} connection
 */
export function banners({ status, state }) {
  const since = status ? ` The figures below are from ${clock(status.taken_ms)}.` : '';
  const unread = status?.unread_brokers ?? 0;
  return h('div.banners', { role: 'alert' },
    state === 'offline' && notice('error', prose(`Cannot reach \`flota dash\`; trying again.${since}`)),
    state === 'stale' && notice('warn', `The data is stale: the server has no newer reading of the brokers.${since}`),
    state === 'paused' && notice('info', `This view is frozen; messages keep flowing.${since}`),
    unread > 0 && notice('warn', `Totals leave out ${count(unread, 'broker')} that could not be read. `,
      h('a', { href: href('brokers') }, 'View brokers')));
}

/** @param {Connection} connection */
export function footer({ status, ageMs }) {
  if (!status) return null;
  const mode = status.allow_changes ? 'Changes allowed' : 'Read-only: `--allow-changes` enables replay, drop, pause, cancel and run now';
  const age = ageMs < 1000 ? 'just now' : `${duration(ageMs)} ago`;
  return h('footer.bottom', null,
    h('span', null, prose(mode)),
    h('span', null, `Brokers read ${age} in ${duration(status.took_ms)}, every ${duration(status.interval_ms)}`),
    h('span', null, h('a', { href: 'metrics' }, 'Metrics'), ` · Flota ${status.version}`));
}

export function signInForm() {
  const input = { type: 'password', id: 'token', required: true, autofocus: true, autocomplete: 'current-password' };
  return h('main.sign-in', { key: 'sign-in' },
    h('form.card', { onsubmit: signIn },
      brand(),
      h('h1', null, 'Sign in'),
      h('label', { for: 'token' }, 'Token'),
      h('input', input),
      h('p.muted', null, prose('The token is in the file that was passed to `--token-file`.')),
      h('div', { role: 'alert' }, signInError && notice('error', signInError)),
      h('button.primary', null, 'Sign in')));
}

function brand() {
  return h('span.brand', null, h('img', { src: 'assets/icon.svg', alt: '', width: 26, height: 26 }), 'Flota');
}

/** @param {SubmitEvent & { target: HTMLFormElement }} event */
async function signIn(event) {
  event.preventDefault();
  try {
    await send('session', { token: event.target.querySelector('input')?.value });
    signInError = '';
    dispatchEvent(new Event('flota:reload'));
  } catch (error) {
    signInError = sentence(asApiError(error).message);
    redraw();
  }
}

async function signOut() {
  // If the request fails, the reload shows that the server is unreachable.
  await send('session', {}, 'DELETE').catch(() => {});
  dispatchEvent(new Event('flota:reload'));
}

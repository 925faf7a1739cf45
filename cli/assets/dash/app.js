// The entry point: polls the API for the current view and renders the page.

import { asApiError, get } from './api.js';
import { changeOverlays } from './changes.js';
import { h, render } from './dom.js';
import { sentence } from './format.js';
import { currentRoute, href } from './route.js';
import { banners, footer, signInForm, topBar } from './shell.js';
import { brokers } from './views/brokers.js';
import { deadLetters } from './views/dead-letters.js';
import { jobs } from './views/jobs.js';
import { overview } from './views/overview.js';
import { recurring } from './views/recurring.js';
import { scheduled } from './views/scheduled.js';
import { topic } from './views/topic.js';
import { topics, topicsWithDeadLetters, topicsWithScheduled } from './views/topics.js';
import { empty, heading, notice } from './widgets.js';

/** @import { Status, View } from './types.js' */

/** The views of each section: without a name in the address, and with one. @type {Map<string, View<any>[]>} */
const SECTIONS = new Map(Object.entries({
  brokers: [brokers],
  topics: [topics, topic],
  jobs: [topics, jobs],
  'dead-letters': [topicsWithDeadLetters, deadLetters],
  scheduled: [topicsWithScheduled, scheduled],
  recurring: [recurring],
}));
const SHORTEST_POLL_MS = 500;
const LONGEST_POLL_MS = 2000;
/** The data is stale when the next reading is this late. */
const STALE_MARGIN_MS = 8000;

const root = /** @type {Element} */ (document.getElementById('app'));
let route = currentRoute();
/** The last answer for the current view. @type {unknown} */
let data = null;
/** @type {Status | null} */
let status = null;
let receivedAt = 0;
/** The failure of the last request. @type {import('./api.js').ApiError | null} */
let error = null;
let needsSignIn = false;
let isPaused = false;
/** Answers to earlier requests than this one are ignored. */
let latestRequest = 0;
let timer = 0;

addEventListener('hashchange', navigate);
addEventListener('flota:redraw', draw);
addEventListener('flota:reload', load);
addEventListener('keydown', focusSearch);
document.addEventListener('visibilitychange', poll);
// Ages advance, and the data turns stale, even while no answer arrives.
setInterval(draw, 1000);
draw();
load();

/** @returns {View<any>} */
function view() {
  const views = SECTIONS.get(route.section) ?? [];
  return views[route.name ? 1 : 0] ?? views[0] ?? overview;
}

function navigate() {
  const before = route;
  route = currentRoute();
  const isOtherView = before.section !== route.section || before.name !== route.name || before.params.kind !== route.params.kind;
  if (isOtherView) {
    data = null;
    if (error?.code !== 'unreachable') error = null;
  }
  draw();
  if (isOtherView) {
    document.querySelector('main')?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  load();
}

function poll() {
  if (!isPaused && !needsSignIn && !document.hidden) load();
}

async function load() {
  const request = ++latestRequest;
  clearTimeout(timer);
  const result = await get(view().request(route)).then((answer) => ({ answer }), (why) => ({ why: asApiError(why) }));
  if (request !== latestRequest) return;
  if ('answer' in result) {
    [data, status, receivedAt, error, needsSignIn] = [result.answer, result.answer.status, Date.now(), null, false];
  } else {
    error = result.why;
    needsSignIn ||= error.code === 'unauthorized';
    if (needsSignIn) status = null;
    if (needsSignIn || error.code === 'not_found') data = null;
  }
  const interval = Math.min(Math.max(status?.interval_ms ?? LONGEST_POLL_MS, SHORTEST_POLL_MS), LONGEST_POLL_MS);
  timer = setTimeout(poll, interval);
  draw();
}

function togglePause() {
  isPaused = !isPaused;
  if (isPaused && data) latestRequest++;
  draw();
  poll();
}

/** @returns {import('./shell.js').Connection} */
function connection() {
  const ageMs = status ? status.age_ms + Date.now() - receivedAt : 0;
  const isStale = status && ageMs > status.interval_ms + status.took_ms + STALE_MARGIN_MS;
  if (isPaused) return { status, ageMs, state: 'paused' };
  if (error?.code === 'unreachable') return { status, ageMs, state: 'offline' };
  // A view that the server refuses has no figures that could be stale.
  if (isStale && (data || !error)) return { status, ageMs, state: 'stale' };
  return { status, ageMs, state: status || error ? 'live' : 'connecting' };
}

function draw() {
  const current = connection();
  const isOld = current.state === 'offline' || current.state === 'stale';
  const alert = isOld || status?.level === 'error' ? '⚠ ' : '';
  document.title = needsSignIn ? 'Sign in · Flota' : `${alert}${view().title(route)} · Flota`;
  const key = `${route.section}/${route.name}`;
  render(root, needsSignIn ? signInForm() : [
    topBar(route, current, togglePause),
    h('main', { tabindex: -1 }, banners(current), h(`div.view.${isOld ? 'old' : ''}`, { key }, content())),
    footer(current),
    changeOverlays(),
  ]);
  for (const dialog of root.querySelectorAll('dialog')) {
    // Once only: a dialog that the user has closed stays in the document until its `close` event.
    if (dialog.dataset.shown === undefined) dialog.showModal();
    dialog.dataset.shown = '';
  }
}

function content() {
  const refusal = error && error.code !== 'unreachable' ? sentence(error.message) : '';
  if (data && status) return [refusal && notice('error', refusal), view().render(data, route, status)];
  const title = heading(view().title(route), null);
  if (!refusal) return [title, !error && h('p.loading', null, 'Loading…')];
  const back = h('a', { href: href('') }, 'Go to the overview');
  return [title, h('div.card', null, empty(error?.code === 'not_found' ? 'Not found' : 'Cannot show this view', `${refusal} `, back))];
}

/** @param {KeyboardEvent} event */
function focusSearch(event) {
  const search = root.querySelector('input.search');
  if (event.key !== '/' || !(search instanceof HTMLElement) || document.activeElement === search) return;
  event.preventDefault();
  search.focus();
}

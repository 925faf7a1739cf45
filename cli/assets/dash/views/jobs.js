// The waiting, running and retrying jobs of one topic.

import { withQuery } from '../api.js';
import { runNowButton } from '../changes.js';
import { h } from '../dom.js';
import { UNKNOWN, count, duration, number, relative, utc } from '../format.js';
import { contents, preview } from '../payload.js';
import { hrefWith, topicHref } from '../route.js';
import { taskColumn, taskFilter } from '../tasks.js';
import { choice, drawer, drawerLink, empty, facts, heading, notice, pager, prose, searchBox, table, when } from '../widgets.js';
import { cancelButton, progress, statusCard } from './tracked.js';

/** @import { Job, JobList, JobState, Route, Status, Tracked, View } from '../types.js' */

/** The label and the explanation of each state. @type {Record<JobState, [string, string]>} */
const STATES = {
  waiting: ['Waiting', 'Ready for a consumer, in the order of arrival.'],
  running: ['Running', 'Held by a consumer. Includes prefetched jobs and blocking retries.'],
  retrying: ['Retrying', 'Waiting for their next attempt, earliest first.'],
};

/** @type {View<JobList>} */
export const jobs = {
  title: (route) => `Jobs of ${route.name}`,
  request: ({ name, params: { group, task, state, page, id, of, q } }) =>
    withQuery('api/jobs', { topic: name, group, task, state, page, id, of, q }),
  render(data, route, status) {
    const { name: topic, params: { group = '', task, id, of, q } } = route;
    const tabs = /** @type {JobState[]} */ (Object.keys(STATES)).map((state) =>
      h('a.chip', { key: state, href: hrefWith({ state, page: '' }), 'aria-current': state === data.state && 'true' },
        h('span', null, STATES[state][0]), h('b', null, number(data.counts[state], state === 'waiting' && data.waiting_is_lower_bound))));
    /** @type {[string, string][]} */
    const options = [...new Set([...data.groups, group].filter(Boolean))].map((name) => [name, `Group ${name}`]);
    const keyOf = (/** @type {Job} */ job) => ({ key: `${job.group} ${job.id}` });
    const summary = data.has_more ? `The first ${count(data.listed, 'job')}` : count(data.listed, 'job');
    const none = !data.has_more ? `No ${data.state} jobs${task ? ` of task ${task}` : ''}`
      : task ? `No job of task ${task} was found` : 'Too many partitions and groups to read; choose a group';
    return [
      heading('Jobs', [topic, topicHref(topic)], h('p.subtitle', null, STATES[data.state][1], task && ' The counts include all tasks.')),
      data.missed.length > 0 && notice('warn', `This list is partial: ${data.missed.join(', ')} could not be read.`),
      task && data.is_cut_short && notice('warn', `The search stopped before the end of the ${data.state} jobs. `,
        prose('To search further, run `flota jobs` with `--task` and a `--limit` above 500.')),
      h('div', null, q && !id && statusCard(topic, data.tracked, status)),
      h('div.card', null,
        h('div.toolbar', null, h('div.states', null, tabs), searchBox('Find a job by its id', route),
          taskFilter(data.tasks, route), choice('Group', 'group', group, [['', 'All groups'], ...options])),
        data.listed > 0
          ? [table('Jobs', columns(route, data, status), data.jobs, keyOf), pager(data, summary)]
          : empty(none)),
      id && details(route, data.opened ?? data.jobs.find((job) => job.id === id && job.group === (of ?? null)) ?? null,
        data.tracked, status),
    ];
  },
};

/**
 * @param {Route} route
 * @param {JobList} data
 * @param {Status} status
 */
function columns(route, { state, jobs: rows }, status) {
  const text = (/** @type {string | null} */ value) => h('span', { class: value ? null : 'muted' }, value ?? UNKNOWN);
  /** @type {import('../widgets.js').Column<Job>[]} */
  const all = [
    ...taskColumn(rows, true),
    { label: 'Body', style: 'text.wide', cell: (job) => drawerLink({ id: job.id, of: job.group ?? '' }, preview(job.body)) },
    { label: 'Last error', style: 'text.full', cell: (job) => text(job.last_error) },
    { label: state === 'running' ? 'Worker' : 'Failed on', style: 'text.full.short', cell: (job) => text(job.worker) },
    { label: 'Group', style: 'name', cell: (job) => text(job.group) },
    { label: state === 'running' ? 'Attempt' : 'Next attempt', style: 'num', cell: (job) => number(job.attempt) },
    { label: 'Age', style: 'num', cell: (job) => duration(status.now_ms - job.stored_ms) },
  ];
  if (state === 'running') all.push({ label: 'Active', style: 'num', cell: (job) => when(job.active_ms ?? 0, status) });
  if (state === 'retrying') all.push({ label: 'Due', style: 'num', cell: (job) => when(job.due_ms ?? 0, status) });
  if (state === 'retrying' && status.allow_changes) {
    all.push({ label: 'Action', style: 'num.action', cell: (job) => runButton(route, job) });
  }
  return all;
}

/**
 * @param {Route} route
 * @param {Job | null} job
 * @param {Tracked | null} tracked
 * @param {Status} status
 */
function details(route, job, tracked, status) {
  const record = tracked?.groups.find((it) => tracked.id === job?.id && it.group === job.group);
  const time = (/** @type {number | null} */ ms) => (ms === null ? null : `${utc(ms)} (${relative(ms, status.now_ms)})`);
  const content = job && [
    job.last_error && [h('h3', null, 'Last error'), h('pre.reason', null, job.last_error)],
    facts([
      ['Message id', h('span.mono', null, job.id)],
      ['Task', job.task],
      ['Group', job.group],
      [job.active_ms === null ? 'Next attempt' : 'Attempt', number(job.attempt)],
      [job.active_ms === null ? 'Failed on' : 'Worker', job.worker],
      ['Progress', record ? progress(record) : null],
      ['Cancelled', record?.state === 'cancelled' ? 'Yes; a consumer will skip it' : null],
      ['Sent', time(job.stored_ms)],
      ['Active', time(job.active_ms)],
      ['Due', time(job.due_ms)],
      ['Stored on', `${job.broker}, partition ${job.partition}`],
    ]),
    contents({ ...job, headers: [], headers_total: 0 }),
  ];
  const gone = notice('info', 'This job is not in the list. It may have finished or changed its state. ',
    tracked && h('a', { href: hrefWith({ id: '', of: '', q: tracked.id }) }, 'View its status'));
  const actions = [job && job.due_ms !== null && runButton(route, job), job && record && cancelButton(route.name, job.id, record)];
  return drawer('Job', ['id', 'of'], content ?? gone, status.allow_changes && actions.some(Boolean) && actions);
}

/**
 * @param {Route} route
 * @param {Job} job
 */
function runButton({ name: topic, params: { task } }, { id, group, attempt }) {
  const text = `Group ${group} gets attempt ${attempt} of message ${id} without further delay.`;
  return runNowButton('api/jobs/run', { topic, group, id, task: task || undefined }, text);
}

// The status of one job in each group that tracks its jobs.

import { change } from '../changes.js';
import { h } from '../dom.js';
import { UNKNOWN, number } from '../format.js';
import { badge, card, empty, prose, table } from '../widgets.js';

/** @import { Level, Status, Tracked, TrackedGroup, TrackedState } from '../types.js' */

/** The level and the label of each state. @type {Record<TrackedState, [Level, string]>} */
const STATES = {
  unknown: ['info', 'No record'],
  scheduled: ['info', 'Scheduled'],
  waiting: ['info', 'Waiting'],
  running: ['info', 'Running'],
  stalled: ['warn', 'Stalled'],
  retrying: ['warn', 'Retrying'],
  done: ['ok', 'Done'],
  dead: ['error', 'Dead'],
  cancelled: ['info', 'Cancelled'],
  expired: ['warn', 'Expired'],
  replaced: ['info', 'Replaced'],
};

/**
 * The result of a search for a job's id.
 * @param {string} topic
 * @param {Tracked | null} job
 * @param {Status} status
 */
export function statusCard(topic, job, status) {
  if (!job) return h('div.card', null, empty('Not a message id', prose('Enter a whole id, as `flota send --print-ids` prints it.')));
  const text = (/** @type {string | null} */ value) => h('span', { class: value ? null : 'muted' }, value ?? UNKNOWN);
  const traceback = (/** @type {string | null} */ error) => (error?.includes('\n') ? h('pre.reason', null, error) : null);
  /** @type {import('../widgets.js').Column<TrackedGroup>[]} */
  const columns = [
    { label: 'Group', style: 'name', cell: (it) => it.group },
    { label: 'State', style: 'name', cell: (it) => badge(...STATES[it.state]) },
    { label: 'Attempt', style: 'num', cell: (it) => text(it.attempt === null ? null : number(it.attempt)) },
    { label: 'Progress', style: 'num', cell: (it) => text(progress(it)) },
    { label: 'Result or error', style: 'text.full', cell: (it) => traceback(it.error) ?? text(it.error ?? result(it)) },
  ];
  if (status.allow_changes) columns.push({ label: 'Action', style: 'num.action', cell: (it) => cancelButton(topic, job.id, it) });
  const note = 'A job has no record if it was never sent, after its record has expired, and in a group that does not track.';
  return card(`Job ${job.id}`, null,
    job.groups.length > 0 ? table('Status', columns, job.groups, (it) => ({ key: it.group })) : empty('The topic has no group'),
    job.groups.some((it) => it.state === 'unknown') && h('div.toolbar.muted', null, note));
}

/** @param {TrackedGroup} job */
export function progress(job) {
  return job.progress === null ? null : `${job.progress}%`;
}

/** @param {TrackedGroup} job */
function result({ result: payload }) {
  return payload && `${payload.text ?? payload.hex}${payload.truncated ? '…' : ''}`;
}

/**
 * Nothing if the job has finished.
 * @param {string} topic
 * @param {string} id
 * @param {TrackedGroup} job
 */
export function cancelButton(topic, id, { group, state }) {
  if (['done', 'dead', 'cancelled', 'expired', 'replaced'].includes(state)) return null;
  const text = `Group ${group} skips job ${id}, or stops its handler. Only consumers that track their jobs do so.`;
  const question = { title: 'Cancel this job?', text, button: 'Cancel job', isDestructive: true };
  const describe = (/** @type {{ effect: 'none' | 'untracked' | 'cancelled' }} */ after) => {
    if (after.effect === 'untracked') return `The job may still run: the consumers of ${group} do not track their jobs.`;
    return after.effect === 'none' ? 'Nothing was cancelled: the job has already finished.' : 'Cancelled the job.';
  };
  const onclick = () => change('api/jobs/cancel', { topic, group, id }, question, describe);
  return h('button.small.risky', { key: 'cancel', 'aria-label': `Cancel ${id} in ${group}`, onclick }, 'Cancel');
}

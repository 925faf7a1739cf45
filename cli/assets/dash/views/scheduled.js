// The scheduled messages of one topic.

import { withQuery } from '../api.js';
import { change, runNowButton } from '../changes.js';
import { h } from '../dom.js';
import { count, number, relative, utc } from '../format.js';
import { contents, preview } from '../payload.js';
import { href, topicHref } from '../route.js';
import { taskColumn } from '../tasks.js';
import { badge, drawer, drawerLink, empty, facts, heading, notice, pager, table } from '../widgets.js';

/** @import { Scheduled, ScheduledList, Status, View } from '../types.js' */

/** @type {View<ScheduledList>} */
export const scheduled = {
  title: (route) => `Scheduled messages of ${route.name}`,
  request: ({ name, params: { page } }) => withQuery('api/scheduled', { topic: name, page }),
  render(data, { name: topic, params: { id } }, status) {
    const due = (/** @type {Scheduled} */ message) =>
      [drawerLink({ id: message.id }, relative(message.due_ms, status.now_ms)), message.overdue && badge('warn', 'Overdue')];
    /** @type {import('../widgets.js').Column<Scheduled>[]} */
    const columns = [
      { label: 'Due', style: 'due.wide', cell: due },
      ...taskColumn(data.messages, false),
      { label: 'Body', style: 'text.wide', cell: (message) => preview(message.body) },
      { label: 'Time', style: 'due.wide', cell: (message) => utc(message.due_ms) },
      { label: 'Broker', style: 'name', cell: (message) => message.broker },
    ];
    if (status.allow_changes) columns.push({ label: 'Action', style: 'num.action', cell: (it) => buttons(topic, it) });
    const summary = data.listed < data.total
      ? `The ${number(data.listed)} earliest of ${number(data.total)}`
      : count(data.listed, 'message');
    const overdue = `${count(data.overdue, 'message')} overdue. Due messages are delivered only while the topic has a consumer.`;
    return [
      heading(topic, ['Scheduled messages', href('scheduled')],
        h('p.subtitle', null, `${count(data.total, 'scheduled message')}, earliest first. `,
          h('a', { href: topicHref(topic) }, 'View topic'))),
      data.overdue > 0 && notice('warn', overdue),
      h('div.card', null,
        data.listed > 0
          ? [table('Scheduled messages', columns, data.messages, (it) => ({ key: `${it.broker} ${it.id}` })), pager(data, summary)]
          : empty('No scheduled messages')),
      id && details(topic, data.messages.find((message) => message.id === id), status),
    ];
  },
};

/**
 * @param {string} topic
 * @param {Scheduled | undefined} message
 * @param {Status} status
 */
function details(topic, message, status) {
  const content = message && [
    facts([
      ['Message id', h('span.mono', null, message.id)],
      ['Task', message.task],
      ['Due', `${utc(message.due_ms)} (${relative(message.due_ms, status.now_ms)})`],
      ['Stored on', `${message.broker}, for partition ${message.partition}`],
    ]),
    contents(message),
  ];
  const gone = notice('info', 'This message is no longer on this page. It may have been delivered or cancelled.');
  return drawer('Scheduled message', ['id'], content ?? gone, message && status.allow_changes && buttons(topic, message));
}

/**
 * @param {string} topic
 * @param {Scheduled} message
 */
function buttons(topic, message) {
  const text = `Message ${message.id} is delivered to every group without waiting for its due time.`;
  return [runNowButton('api/scheduled/run', { topic, id: message.id }, text), cancelButton(topic, message)];
}

/**
 * @param {string} topic
 * @param {Scheduled} message
 */
function cancelButton(topic, { id }) {
  const text = `Message ${id} is deleted and will never be delivered.`;
  const question = { title: 'Cancel this message?', text, button: 'Cancel message', isDestructive: true };
  const describe = (/** @type {{ cancelled: number }} */ { cancelled }) =>
    cancelled ? 'Cancelled the message.' : 'Nothing was cancelled: the message was not found, and may have been delivered.';
  const onclick = () => change('api/scheduled/cancel', { topic, id }, question, describe);
  return h('button.small.risky', { 'aria-label': `Cancel ${id}`, onclick }, 'Cancel');
}

// One topic: its charts, groups, tenants, consumers and partition owners.

import { withQuery } from '../api.js';
import { change } from '../changes.js';
import { trafficCharts } from '../charts.js';
import { h } from '../dom.js';
import { UNKNOWN, count, duration, number, rate } from '../format.js';
import { problemList } from '../problems.js';
import { href } from '../route.js';
import { badge, card, choice, empty, figure, flowBadge, heading, notice, table, tiles } from '../widgets.js';

/** @import { Consumer, Group, Partition, Status, Tenant, TopicPage, View } from '../types.js' */
/** @import { Column } from '../widgets.js' */

/** @type {View<TopicPage>} */
export const topic = {
  title: (route) => route.name,
  request: ({ name, params: { kind, group } }) => withQuery('api/topic', { name, kind, group }),
  render(data, _route, status) {
    const problems = problemList(data.findings, false);
    const stranded = `The figures leave out ${count(data.stranded, 'unprocessed message')} on unreachable brokers.`;
    return [
      heading(data.name, ['Topics', href('topics')],
        data.kind !== 'topic' && h('span.tag', null, data.kind),
        flowBadge(data),
        h('p.subtitle', null, data.retention && `Keeps messages ${data.retention}. `,
          data.kind === 'topic' && h('a', { href: href('jobs', data.name) }, 'View jobs'))),
      data.stranded > 0 && notice('error', stranded),
      tiles(data, data.kind === 'topic' ? data.name : null),
      problems && card('Needs attention', null, problems),
      trafficCharts(data.history),
      data.kind !== 'channel' && groups(data, status),
      tenants(data),
      data.kind === 'topic' && data.groups.length > 0 && consumers(data),
      partitions(data),
    ];
  },
};

/**
 * @param {TopicPage} data
 * @param {Status} status
 */
function groups(data, status) {
  const name = (/** @type {Group} */ group) =>
    [h('b', null, group.name || 'Consumers of the queue'), !group.is_registered && h('span.tag', null, 'unregistered')];
  /** @type {(group: Group, state: string, value: number, isLowerBound?: boolean) => import('../dom.js').Child} */
  const jobs = (group, state, value, isLowerBound) => {
    const link = { href: href('jobs', data.name, { group: group.name, state }), title: `List the ${state} jobs of ${group.name}` };
    return data.kind === 'topic' && value > 0 ? h('a', link, number(value, isLowerBound)) : figure(value, isLowerBound);
  };
  /** @type {Column<Group>[]} */
  const columns = [
    { label: 'Group', style: 'name.wide', cell: name },
    { label: 'State', cell: (group) => flowBadge(group) },
    { label: 'Consumers', style: 'num', cell: (group) => figure(group.name ? group.consumers_running : null) },
    { label: 'Consumed', style: 'num', cell: (group) => rate(group.consume_rate) },
    { label: 'Lag', style: 'num', cell: (group) => jobs(group, 'waiting', group.lag, group.lag_is_lower_bound) },
    { label: 'Pending', style: 'num', cell: (group) => jobs(group, 'running', group.pending) },
    { label: 'Retrying', style: 'num', cell: (group) => jobs(group, 'retrying', group.retrying) },
    { label: 'Oldest', style: 'num', cell: (group) => duration(group.oldest_ms) },
  ];
  if (status.allow_changes && data.kind === 'topic') columns.push({ label: 'Action', style: 'num.action', cell: pauseButton });
  return card('Groups', firstOf(data.groups.length, data.groups_total),
    data.groups.length > 0
      ? table('Groups', columns, data.groups, (group) => ({ key: group.name }))
      : empty('No groups', 'No service has subscribed to this topic.'));
}

/** @param {Group} group */
function pauseButton({ topic, name, flow }) {
  const body = { topic, group: name };
  const text = `Its consumers finish the messages they hold and take no new ones. Messages of ${topic} wait until you resume the group.`;
  const pause = () => change('api/groups/pause', body, { title: `Pause ${name}?`, text, button: 'Pause group' }, () => `Paused ${name}.`);
  const resume = () => change('api/groups/resume', body, null, () => `Resumed ${name}.`);
  const label = flow === 'paused' ? 'Resume' : 'Pause';
  return h('button.small', { 'aria-label': `${label} ${name}`, onclick: flow === 'paused' ? resume : pause }, label);
}

/** @param {TopicPage} data */
function tenants(data) {
  const rows = data.groups.flatMap((group) => group.tenants.map((tenant) => ({ ...tenant, group: group.name })));
  /** @type {Column<Tenant & { group: string }>[]} */
  const columns = [
    { label: 'Tenant', style: 'name.wide', cell: ({ name }) => (name ? h('span.mono', null, name) : h('span.muted', null, 'No tenant')) },
    { label: 'Group', style: 'name', cell: (tenant) => tenant.group },
    { label: 'State', cell: (tenant) => (tenant.is_throttled ? badge('warn', 'Throttled') : badge('info', 'Waiting')) },
    { label: 'Waiting', style: 'num', cell: (tenant) => figure(tenant.waiting) },
    { label: 'Oldest', style: 'num', cell: (tenant) => duration(tenant.oldest_ms) },
  ];
  return rows.length > 0
    && card('Largest tenants', null, table('Largest tenants', columns, rows, (tenant) => ({ key: `${tenant.group} ${tenant.name}` })));
}

/** @param {TopicPage} data */
function consumers(data) {
  const rows = data.groups.flatMap((group) => group.consumers.map((consumer) => ({ ...consumer, group: group.name })));
  const total = data.groups.reduce((sum, group) => sum + group.consumers_total, 0);
  /** @type {Column<Consumer & { group: string }>[]} */
  const columns = [
    { label: 'Consumer', style: 'name.wide', cell: (consumer) => h('span.mono', null, consumer.name) },
    { label: 'Group', style: 'name', cell: (consumer) => consumer.group },
    { label: 'State', cell: (consumer) => consumerState(consumer) },
    { label: 'Brokers', style: 'num', cell: (consumer) => figure(consumer.connected) },
    { label: 'Pending', style: 'num', cell: (consumer) => figure(consumer.pending) },
    { label: 'Idle', style: 'num', cell: (consumer) => duration(consumer.idle_ms) },
  ];
  return card('Consumers', firstOf(rows.length, total),
    rows.length > 0
      ? table('Consumers', columns, rows, (consumer) => ({ key: `${consumer.group} ${consumer.name}` }))
      : empty('No consumers', 'No consumer is connected or holds messages.'));
}

/** @param {TopicPage} data */
function partitions(data) {
  /** @type {Column<Partition>[]} */
  const columns = [
    { label: 'Broker', style: 'name.wide', cell: (row) => row.broker },
    { label: 'Partition', style: 'num', cell: (row) => String(row.partition) },
    { label: 'Stored', style: 'num', cell: (row) => figure(row.length) },
    { label: 'Lag', style: 'num', cell: (row) => figure(row.lag, row.lag_is_lower_bound) },
    { label: 'Pending', style: 'num', cell: (row) => figure(row.pending) },
    { label: 'Oldest', style: 'num', cell: (row) => duration(row.oldest_ms) },
    { label: 'Owner', style: 'name.owner', cell: (row) => (row.owner ? h('span.mono', null, row.owner) : UNKNOWN) },
  ];
  /** @type {[string, string][]} */
  const options = data.groups.map(({ name }) => [name, `Group ${name}`]);
  const shown = data.partitions.length;
  const note = shown < data.partitions_total
    ? `The ${number(shown)} of ${number(data.partitions_total)} partitions with the largest backlog.`
    : 'A partition has an owner only if the group uses leases, as ordered and partitioned groups do.';
  return card('Partitions', data.partitions_group && choice('Group', 'group', data.partitions_group, options),
    shown > 0
      ? table('Partitions', columns, data.partitions, (row) => ({ key: `${row.broker} ${row.partition}` }))
      : empty('No partitions', 'No message has been stored in a stream yet.'),
    shown > 0 && data.kind === 'topic' && h('footer.pager', null, note));
}

/**
 * @param {number} shown
 * @param {number} total
 */
function firstOf(shown, total) {
  return shown < total && h('span.muted', null, `First ${number(shown)} of ${number(total)}`);
}

/**
 * `@free` is not a process: it holds the messages that consumers returned unprocessed.
 * @param {Consumer} consumer
 */
function consumerState(consumer) {
  if (consumer.name === '@free') return badge('info', 'Released messages');
  return consumer.is_running ? badge('ok', 'Running') : badge('warn', 'Disconnected');
}

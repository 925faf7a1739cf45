// Lists of topics: all of them, and those that have dead letters or scheduled messages.

import { withQuery } from '../api.js';
import { sparkline } from '../charts.js';
import { h } from '../dom.js';
import { count, duration, rate } from '../format.js';
import { href, setParams, topicHref } from '../route.js';
import { choice, empty, figure, flowBadge, heading, pager, prose, searchBox, table } from '../widgets.js';

/** @import { Route, Topic, TopicList, View } from '../types.js' */
/** @typedef {import('../widgets.js').Column<Topic>} Column */

/** The columns, by the name under which the server sorts them. @satisfies {Record<string, Column>} */
const COLUMNS = {
  name: { label: 'Topic', style: 'name.wide', cell: (topic) => name(topic, topicHref(topic.name, topic.kind)) },
  flow: { label: 'State', cell: (topic) => flowBadge(topic) },
  sent: {
    label: 'Sent',
    style: 'num.trend',
    cell: ({ history, send_rate }) => [sparkline(history.at_ms, history.sent, 'blue'), rate(send_rate)],
  },
  consumed: { label: 'Consumed', style: 'num', cell: (topic) => rate(topic.consume_rate) },
  lag: {
    label: 'Lag',
    style: 'num.trend',
    cell: (it) => [sparkline(it.history.at_ms, it.history.lag, 'orange'), figure(it.counts.lag, it.lag_is_lower_bound)],
  },
  pending: { label: 'Pending', style: 'num', cell: (topic) => figure(topic.counts.pending) },
  oldest: { label: 'Oldest', style: 'num', cell: (topic) => duration(topic.oldest_ms) },
  length: { label: 'Stored', style: 'num', cell: (topic) => figure(topic.counts.length) },
  scheduled: { label: 'Scheduled', style: 'num', cell: (topic) => linkedCount(topic, 'scheduled') },
  dead: { label: 'Dead letters', style: 'num', cell: (topic) => linkedCount(topic, 'dead') },
};

/** @type {[string, string][]} */
const FILTERS = [
  ['', 'All topics'],
  ['problems', 'With problems'],
  ['dead', 'With dead letters'],
  ['scheduled', 'With scheduled messages'],
];

/** @type {View<TopicList>} */
export const topics = {
  title: () => 'Topics',
  request: ({ params: { q, only, sort, reverse, page } }) => withQuery('api/topics', { q, only, sort, reverse, page }),
  render(data, route, status) {
    const columns = Object.entries(COLUMNS).map(([sort, column]) => sortable(sort, column, route));
    /** @type {[string, string][]} */
    const sorts = Object.entries(COLUMNS).map(([sort, column]) => [sort, `Sort by ${column.label.toLowerCase()}`]);
    const none = status.topics ? empty('No topic matches', 'Change the filter to see more.') : noTopics();
    return [
      heading('Topics', null),
      h('div.card', null,
        h('div.toolbar', null,
          searchBox('Filter by topic or group', route),
          choice('Show', 'only', route.params.only ?? '', FILTERS),
          choice('Sort', 'sort', route.params.sort ?? 'flow', sorts)),
        data.matches ? [topicTable(columns, data.topics), pager(data, count(data.matches, 'topic'))] : none),
    ];
  },
};

export const topicsWithDeadLetters = picker('Dead letters', 'dead-letters', 'dead', [COLUMNS.dead],
  'A message becomes a dead letter when its handler rejects it or fails too often.');

export const topicsWithScheduled = picker('Scheduled messages', 'scheduled', 'scheduled',
  [{ label: 'Overdue', style: 'num', cell: (topic) => figure(topic.counts.overdue) }, COLUMNS.scheduled],
  'Messages sent with a delay wait here until they are due.');

/**
 * The overview's table of topics.
 * @param {Topic[]} rows
 */
export function topicSummary(rows) {
  return rows.length ? topicTable([COLUMNS.name, COLUMNS.flow, COLUMNS.sent, COLUMNS.lag, COLUMNS.dead], rows) : noTopics();
}

/**
 * A view that lists the topics which have one kind of message.
 * @param {string} title
 * @param {string} section
 * @param {string} only
 * @param {Column[]} figures
 * @param {string} explanation
 * @returns {View<TopicList>}
 */
function picker(title, section, only, figures, explanation) {
  const link = (/** @type {Topic} */ it) => name(it, it.kind === 'topic' ? href(section, it.name) : topicHref(it.name, it.kind));
  const columns = [{ ...COLUMNS.name, cell: link }, COLUMNS.flow, ...figures];
  return {
    title: () => title,
    request: ({ params: { q, page } }) => withQuery('api/topics', { q, page, only, sort: only }),
    render(data, route) {
      const none = route.params.q ? empty('No topic matches') : empty(`No ${title.toLowerCase()}`, explanation);
      return [
        heading(title, null, h('p.subtitle', null, 'Choose a topic to see its messages.')),
        h('div.card', null,
          h('div.toolbar', null, searchBox('Filter by topic or group', route)),
          data.matches ? [topicTable(columns, data.topics), pager(data, count(data.matches, 'topic'))] : none),
      ];
    },
  };
}

/**
 * @param {Column[]} columns
 * @param {Topic[]} rows
 */
function topicTable(columns, rows) {
  return table('Topics', columns, rows, (topic) => ({ key: `${topic.kind} ${topic.name}` }));
}

function noTopics() {
  return empty('No topics', prose('A topic appears with its first message: `flota send orders hello`'));
}

/**
 * @param {string} sort
 * @param {Column} column
 * @param {Route} route
 * @returns {Column}
 */
function sortable(sort, column, { params }) {
  const isCurrent = (params.sort ?? 'flow') === sort;
  const isReversed = params.reverse === 'true';
  const onclick = () => setParams({ sort, reverse: isCurrent && !isReversed ? 'true' : '', page: '' });
  const order = isCurrent && ((sort === 'name') === isReversed ? 'descending' : 'ascending');
  return { ...column, order, head: h('button.sort', { onclick }, column.label) };
}

/**
 * @param {Topic} topic
 * @param {string} link
 */
function name(topic, link) {
  return [h('a', { href: link }, topic.name), topic.kind !== 'topic' && h('span.tag', null, topic.kind)];
}

/**
 * @param {Topic} topic
 * @param {'dead' | 'scheduled'} which
 */
function linkedCount(topic, which) {
  const value = figure(topic.counts[which]);
  if (!topic.counts[which] || topic.kind !== 'topic') return value;
  return h(`a.${which}`, { href: href(which === 'dead' ? 'dead-letters' : which, topic.name) }, value);
}

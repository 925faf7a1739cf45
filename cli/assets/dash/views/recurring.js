// The schedules of all recurring jobs.

import { withQuery } from '../api.js';
import { h } from '../dom.js';
import { UNKNOWN, count, utc } from '../format.js';
import { topicHref } from '../route.js';
import { badge, empty, heading, notice, pager, prose, searchBox, table, when } from '../widgets.js';

/** @import { Level, Schedule, ScheduleList, View } from '../types.js' */

/** @type {Record<Schedule['state'], [Level, string]>} */
const STATES = { running: ['ok', 'Running'], overdue: ['error', 'Overdue'], stopped: ['warn', 'Stopped'] };

/** @type {View<ScheduleList>} */
export const recurring = {
  title: () => 'Recurring jobs',
  request: ({ params: { q, page } }) => withQuery('api/schedules', { q, page }),
  render(data, route, status) {
    const tick = (/** @type {number | null} */ ms) => (ms === null ? UNKNOWN : when(ms, status));
    /** @type {import('../widgets.js').Column<Schedule>[]} */
    const columns = [
      { label: 'Name', style: 'name.wide', cell: (it) => h('b', null, it.name) },
      { label: 'State', cell: (it) => badge(...STATES[it.state]) },
      { label: 'Topic', style: 'name.full', cell: (it) => (it.has_topic ? h('a', { href: topicHref(it.topic) }, it.topic) : it.topic) },
      { label: 'Schedule', style: 'name.full', cell: (it) => h('span.mono', null, it.schedule ?? UNKNOWN) },
      { label: 'Last tick', style: 'num', cell: (it) => tick(it.last_ms) },
      { label: 'Next tick', style: 'num', cell: (it) => tick(it.next_ms) },
      { label: 'Next tick at', style: 'due.full', cell: (it) => (it.next_ms === null ? UNKNOWN : utc(it.next_ms)) },
    ];
    const keyOf = (/** @type {Schedule} */ it) => ({ key: `${it.topic} ${it.name}` });
    const none = route.params.q
      ? empty('No schedule matches')
      : empty('No recurring jobs', prose('A schedule appears once it runs: `flota recur feeds refresh --name feeds --every 5m`'));
    return [
      heading('Recurring jobs', null, h('p.subtitle', null, 'A schedule is stopped if no process has run it for 30 seconds.')),
      data.missed.length > 0 && notice('warn', `This list is partial: ${data.missed.join(', ')} could not be read.`),
      h('div.card', null,
        h('div.toolbar', null, searchBox('Filter by name or topic', route)),
        data.matches > 0
          ? [table('Schedules', columns, data.schedules, keyOf), pager(data, count(data.matches, 'schedule'))]
          : none),
    ];
  },
};

// The brokers, with their health, memory, latency and share of the traffic.

import { change } from '../changes.js';
import { bar, sparkline } from '../charts.js';
import { h } from '../dom.js';
import { UNKNOWN, bytes, count, percent, rate, relative, sentence } from '../format.js';
import { problemList } from '../problems.js';
import { badge, card, empty, figure, heading, prose, table } from '../widgets.js';

/** @import { Broker, Finding, Level, Status, View } from '../types.js' */
/** @typedef {import('../widgets.js').Column<Broker>} Column */

/** @type {Record<Broker['state'], [Level, string]>} */
const STATES = {
  ready: ['ok', 'Ready'],
  draining: ['warn', 'Draining'],
  full: ['error', 'Memory full'],
  unavailable: ['error', 'Unavailable'],
  vanished: ['error', 'Vanished'],
};

/** @type {Column} */
const STATE = { label: 'State', cell: ({ state }) => badge(...STATES[state]) };
/** @type {Column} */
const SHARE = {
  label: 'Traffic share',
  style: 'gauge',
  cell: ({ share }) => [h('span', null, percent(share)), bar(share ?? 0, 'blue')],
};
/** @type {Column} */
const MEMORY = { label: 'Memory', style: 'gauge', cell: memory };
/** @type {Column} */
const UNPROCESSED = { label: 'Unprocessed', style: 'num', cell: (broker) => held(broker, 'unprocessed') };

/** @type {View<{ brokers: Broker[], findings: Finding[] }>} */
export const brokers = {
  title: () => 'Brokers',
  request: () => 'api/brokers',
  render(data, _route, status) {
    /** @type {Column[]} */
    const columns = [
      { label: 'Broker', style: 'name.wide', cell: (broker) => identity(broker, status) },
      STATE,
      { label: 'Sent', style: 'num.trend', cell: (it) => [sparkline(it.history.at_ms, it.history.sent, 'blue'), rate(it.send_rate)] },
      SHARE,
      MEMORY,
      { label: 'Latency', style: 'num', cell: ({ latency_ms: ms }) => (ms === null ? UNKNOWN : `${ms.toFixed(1)}ms`) },
      { label: 'Stored', style: 'num', cell: (broker) => held(broker, 'length') },
      UNPROCESSED,
      { label: 'Dead letters', style: 'num', cell: (broker) => held(broker, 'dead') },
    ];
    return [
      heading('Brokers', null),
      h('div.card', null, brokerTable(columns, data.brokers)),
      data.findings.length > 0 && card('Findings', null, problemList(data.findings, false)),
    ];
  },
};

/**
 * The overview's table of brokers.
 * @param {Broker[]} rows
 */
export function brokerSummary(rows) {
  /** @type {Column} */
  const address = { label: 'Broker', style: 'name.wide', cell: (broker) => h('b', null, broker.address) };
  return brokerTable([address, STATE, SHARE, MEMORY, UNPROCESSED], rows);
}

/**
 * @param {Column[]} columns
 * @param {Broker[]} rows
 */
function brokerTable(columns, rows) {
  if (rows.length === 0) return empty('No brokers', prose('Brokers appear here when they are announced or passed to `--broker`.'));
  // A broker that returned without its data has two rows.
  const key = (/** @type {Broker} */ broker) => `${broker.address} ${broker.state === 'vanished'}`;
  return table('Brokers', columns, rows, (broker) => ({ key: key(broker), class: isUnread(broker) ? 'unread' : null }));
}

/** @param {Broker} broker */
function isUnread({ state }) {
  return state === 'unavailable' || state === 'vanished';
}

/**
 * @param {Broker} broker
 * @param {keyof Broker['counts']} name
 */
function held(broker, name) {
  return figure(broker.read_ms === null ? null : broker.counts[name]);
}

/**
 * @param {Broker} broker
 * @param {Status} status
 */
function identity(broker, status) {
  const read = broker.read_ms === null ? 'It was never read.' : `Last figures from ${relative(broker.read_ms, status.now_ms)}.`;
  const cause = broker.cause && sentence(broker.cause);
  const note = isUnread(broker) ? `${cause ?? ''} ${read}` : cause ?? broker.server;
  const canDismiss = status.allow_changes && broker.state === 'vanished';
  return [
    h('b', null, broker.address),
    h('small', null, note),
    canDismiss && h('button.small', { onclick: () => dismiss(broker) }, 'Dismiss'),
  ];
}

/** @param {Broker} broker */
function memory({ used_memory: used, max_memory: max }) {
  if (used === null || max === null) return [h('span', null, bytes(used)), used !== null && h('small', null, 'no limit')];
  const colour = used / max >= 0.95 ? 'red' : used / max >= 0.8 ? 'orange' : 'green';
  return [h('span', null, `${bytes(used)} of ${bytes(max)}`), bar(used / max, colour)];
}

/** @param {Broker} broker */
function dismiss({ address, counts }) {
  const messages = counts.unprocessed > 0 ? ` and its ${count(counts.unprocessed, 'unprocessed message')}` : '';
  const text = `The dashboard, its metrics and the roster will forget this broker${messages}. No data is deleted.`;
  const question = { title: `Dismiss ${address}?`, text, button: 'Dismiss broker', isDestructive: true };
  return change('api/brokers/dismiss', { broker: address }, question, () => `Dismissed ${address}.`);
}

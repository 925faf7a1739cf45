// The overview: whether messages flow, where they are stuck, and what to do.

import { trafficCharts } from '../charts.js';
import { h } from '../dom.js';
import { count } from '../format.js';
import { problemList } from '../problems.js';
import { href } from '../route.js';
import { card, empty, icon, prose, tiles } from '../widgets.js';
import { brokerSummary } from './brokers.js';
import { topicSummary } from './topics.js';

/** @import { Overview, View } from '../types.js' */

/** @type {View<Overview>} */
export const overview = {
  title: () => 'Overview',
  request: () => 'api/overview',
  render(data, _route, status) {
    const all = (/** @type {string} */ section) => h('a', { href: href(section) }, `All ${section}`);
    return [
      verdict(data, status.topics),
      tiles(data, ''),
      h('div.columns', null,
        attention(data),
        h('div.stack', null,
          trafficCharts(data.history),
          card('Brokers', all('brokers'), brokerSummary(data.brokers)),
          card('Busiest topics', all('topics'), topicSummary(data.topics)))),
    ];
  },
};

/**
 * @param {Overview} data
 * @param {number} topics
 */
function verdict({ verdict: { level, headline, problems }, brokers }, topics) {
  const healthy = `${count(brokers.length, 'broker')} and ${count(topics, 'topic')}, with no problems found`;
  const none = 'Pass `--broker HOST:PORT`, start local brokers with `flota dev`, or run `flota announce` next to a server.';
  const detail = brokers.length === 0 ? prose(none) : problems.join(' · ') || healthy;
  return h(`section.verdict.${level}`, null, icon(level),
    h('div', null, h('h1', { 'aria-live': 'polite' }, headline), h('p', null, detail)));
}

/** @param {Overview} data */
function attention({ findings, findings_total: total }) {
  const moreFindings = prose(`\`flota doctor\` lists ${count(total - findings.length, 'more finding')}.`);
  return card('Needs attention', null,
    problemList(findings, true) ?? empty('Nothing to do', 'No group is stuck, and the doctor has no findings.'),
    total > findings.length && h('footer.pager', null, h('span', null, moreFindings)));
}

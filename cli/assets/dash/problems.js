// The doctor's findings, with their fixes.

import { h } from './dom.js';
import { sentence } from './format.js';
import { href, topicHref } from './route.js';
import { icon, prose } from './widgets.js';

/** @import { Child, Props } from './dom.js' */
/** @import { Finding, Level } from './types.js' */

/**
 * Returns null if there is no finding.
 * @param {Finding[]} findings
 * @param {boolean} withLinks
 */
export function problemList(findings, withLinks) {
  return findings.length > 0 ? h('ul.problems', null, findingItems(findings, withLinks)) : null;
}

/**
 * One entry in a list of problems.
 * @param {Level} level
 * @param {Props} props Must include a `key`.
 * @param {Child} message
 * @param {string} fix
 * @param {Child[]} extras
 */
function problem(level, props, message, fix, ...extras) {
  return h('li.problem', props, icon(level),
    h('div', null, h('p.message', null, message), h('p.fix', null, prose(sentence(fix))), extras));
}

/**
 * The doctor's findings. Further findings with the same code are folded under the first.
 * @param {Finding[]} findings
 * @param {boolean} withLinks
 */
function findingItems(findings, withLinks) {
  /** @type {Map<string, Finding[]>} */
  const alike = new Map();
  for (const finding of findings) {
    const key = `${finding.level} ${finding.code}`;
    alike.set(key, [...(alike.get(key) ?? []), finding]);
  }
  /** @type {(finding: Finding, key: string, more?: Child) => Child} */
  const item = (finding, key, more) => {
    // Not `prose`: a message can quote a handler's error, which must not look like a suggested command.
    const { broker, message: text } = finding;
    const message = broker && !text.includes(broker) ? [h('b', null, broker), `: ${text}.`] : sentence(text);
    const footer = h('p.source', null, h('span.code', null, finding.code), withLinks && findingLink(finding));
    return problem(finding.level, { key, 'data-code': finding.code }, message, finding.hint, footer, more);
  };
  return [...alike].map(([key, [first, ...others]]) => {
    const items = others.map((other) => item(other, `${other.broker} ${other.topic} ${other.group}`));
    const summary = h('summary', null, `${others.length} more like this`);
    return first && item(first, key, items.length > 0 && h('details', null, summary, h('ul.problems', null, items)));
  });
}

/** @param {Finding} finding */
function findingLink({ code, topic, kind, broker }) {
  if (topic && kind === 'topic' && code === 'dead_letters') return h('a', { href: href('dead-letters', topic) }, 'View dead letters');
  if (topic && kind) return h('a', { href: topicHref(topic, kind) }, 'View topic');
  return broker && h('a', { href: href('brokers') }, 'View brokers');
}

// The list of problems with their fixes: the doctor's findings, and the groups whose messages wait.

import { h } from './dom.js';
import { count, duration, sentence } from './format.js';
import { href, topicHref } from './route.js';
import { flowLevel, icon, prose } from './widgets.js';

/** @import { Child, Props } from './dom.js' */
/** @import { Finding, Group, Level } from './types.js' */

/** @type {Level[]} */
const BY_URGENCY = ['error', 'warn', 'info'];

/**
 * Returns null if there is no problem. A finding about a waiting group replaces the group's own entry, because it says
 * more, and is shown as urgently as the group's state.
 * @param {Group[]} groups
 * @param {Finding[]} findings
 * @param {boolean} withLinks
 */
export function problemList(groups, findings, withLinks) {
  const explains = (/** @type {Finding} */ finding, /** @type {Group} */ group) =>
    finding.code !== 'dead_letters' && finding.topic === group.topic && (finding.group ?? '') === group.name;
  const ranked = findings.map((finding) => {
    const levels = [finding.level, ...groups.filter((group) => explains(finding, group)).map(({ flow }) => flowLevel(flow))];
    return { ...finding, level: BY_URGENCY.find((level) => levels.includes(level)) ?? finding.level };
  });
  const unexplained = groups.filter((group) => !findings.some((finding) => explains(finding, group)));
  const items = BY_URGENCY.flatMap((level) => [
    ...findingItems(ranked.filter((finding) => finding.level === level), withLinks),
    ...unexplained.filter(({ flow }) => flowLevel(flow) === level).map((group) => groupProblem(group, withLinks)),
  ]);
  return items.some(Boolean) ? h('ul.problems', null, items) : null;
}

/**
 * Explains why a group's messages wait, and what to do. Returns null for a healthy group.
 * @param {Group} group
 * @param {boolean} withLink
 */
function groupProblem(group, withLink) {
  const waiting = count(group.backlog, 'message');
  const oldest = duration(group.oldest_ms);
  /** @type {Partial<Record<Group['flow'], [string, string]>>} */
  const texts = {
    no_consumers: [`has no consumers, and ${waiting} waiting.`, 'Start its service, or check why the service stopped.'],
    stalled: [
      `finishes no messages, and its oldest has waited ${oldest}.`,
      'Its consumers are connected. Check their logs for a handler that hangs or waits for another system.',
    ],
    behind: [
      `is ${oldest} behind, with ${waiting} waiting.`,
      'Check its logs for handlers that fail or time out. If there are none and the lag keeps growing, add consumers.',
    ],
    paused: [`is paused, with ${waiting} waiting.`, 'When it may run again, resume it with `flota groups resume`'],
  };
  const text = texts[group.flow];
  if (!text) return null;
  const subject = group.name ? ['Group ', h('b', null, group.name), ' of '] : 'Queue ';
  const link = withLink && h('p.source', null, h('a', { href: topicHref(group.topic, group.kind) }, 'View topic'));
  const props = { key: `${group.kind} ${group.topic} ${group.name}`, 'data-flow': group.flow };
  return problem(flowLevel(group.flow), props, [subject, h('b', null, group.topic), ` ${text[0]}`], text[1], link);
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
function findingLink({ code, topic, broker }) {
  if (topic && code === 'dead_letters') return h('a', { href: href('dead-letters', topic) }, 'View dead letters');
  if (topic) return h('a', { href: topicHref(topic) }, 'View topic');
  return broker && h('a', { href: href('brokers') }, 'View brokers');
}

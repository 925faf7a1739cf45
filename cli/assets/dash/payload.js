// Shows message bodies, keys and headers: JSON with indentation, other text as it is, and binary data as a hex dump.

import { h } from './dom.js';
import { bytes, count } from './format.js';
import { facts } from './widgets.js';

/** @import { Contents, Payload } from './types.js' */

/** A string, an empty container, a punctuation mark, or a number or keyword. */
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** Deeper levels are not indented further, so that nesting cannot inflate the text. */
const DEEPEST_INDENT = 16;

/**
 * A payload on one line.
 * @param {Payload} payload
 */
export function preview({ text, hex = '', size, truncated }) {
  if (size === 0) return h('span.muted', null, 'empty');
  const more = truncated ? '…' : '';
  if (text !== undefined) return h('span.mono', null, text + more);
  return h('span.mono', null, h('span.tag', null, `binary, ${bytes(size)}`), ` ${pairs(hex).join(' ')}${more}`);
}

/**
 * The key, headers and body of a message.
 * @param {Contents} message
 */
export function contents({ key, headers, headers_total: total, body }) {
  const indented = body.text === undefined ? null : indent(body.text);
  const form = body.text === undefined ? 'binary' : indented === null ? 'text' : 'JSON';
  return [
    key && [h('h3', null, 'Key'), h('p', null, preview(key))],
    total > 0 && [h('h3', null, 'Headers'), facts(headers.map(({ name, value }) => [name, preview(value)]))],
    total > headers.length && h('p.muted', null, `${count(total - headers.length, 'more header')} not shown.`),
    h('h3', null, 'Body ', h('span.muted', null, `${form}, ${bytes(body.size)}`)),
    h(`pre.body.${form}`, null, indented ?? body.text ?? hexDump(body.hex ?? '')),
    body.truncated && h('p.muted', null, 'Only the start of the body is shown.'),
  ];
}

/**
 * Indents JSON token by token, because `JSON.stringify` would round large numbers. Returns null for other text.
 * @param {string} text
 */
function indent(text) {
  try {
    if (typeof JSON.parse(text) !== 'object') return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newline = (/** @type {number} */ change) => `\n${'  '.repeat(Math.min((depth += change), DEEPEST_INDENT))}`;
  const spaced = (text.match(JSON_TOKEN) ?? []).map((token) => {
    if (token === '{' || token === '[') return token + newline(1);
    if (token === '}' || token === ']') return newline(-1) + token;
    if (token === ',') return token + newline(0);
    return token === ':' ? ': ' : token;
  });
  return spaced.join('');
}

/** @param {string} hex */
function hexDump(hex) {
  const lines = (hex.match(/.{1,32}/g) ?? []).map((line, index) => {
    const codes = pairs(line).map((pair) => parseInt(pair, 16));
    const text = String.fromCharCode(...codes).replace(/[^ -~]/g, '.');
    return `${(index * 16).toString(16).padStart(4, '0')}  ${pairs(line).join(' ').padEnd(47)}  ${text}`;
  });
  return lines.join('\n');
}

/** @param {string} hex */
function pairs(hex) {
  return hex.match(/../g) ?? [];
}

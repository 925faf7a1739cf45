// Formats numbers, sizes and times. An unknown value is a dash.

export const UNKNOWN = '–';

const whole = new Intl.NumberFormat('en-US', { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat('en-US', { notation: 'compact', maximumSignificantDigits: 3 });
const time = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit', timeZoneName: 'shortOffset' });
/** The latest time that a `Date` can hold. */
const LAST_MS = 8.64e15;

/** @param {number | null} value */
export function number(value, isLowerBound = false) {
  return value === null ? UNKNOWN : whole.format(value) + (isLowerBound ? '+' : '');
}

/** @param {number} value */
export function compact(value) {
  return short.format(value);
}

/**
 * @param {number} value
 * @param {string} noun A noun with a regular plural.
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** @param {number | null} perSecond */
export function rate(perSecond) {
  if (perSecond === null) return UNKNOWN;
  return `${perSecond > 0 && perSecond < 10 ? Math.max(perSecond, 0.1).toFixed(1) : number(perSecond)}/s`;
}

/** @param {number | null} fraction */
export function percent(fraction) {
  return fraction === null ? UNKNOWN : `${Math.round(fraction * 100)}%`;
}

/** @param {number | null} size */
export function bytes(size) {
  if (size === null) return UNKNOWN;
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), 4);
  const value = size / 1024 ** power;
  return `${value.toFixed(power > 0 && value < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** @param {number | null} ms */
export function duration(ms) {
  if (ms === null) return UNKNOWN;
  const seconds = Math.floor(ms / 1000);
  const [minutes, hours] = [Math.floor(seconds / 60), Math.floor(seconds / 3600)];
  if (seconds < 1) return `${Math.max(0, Math.round(ms))}ms`;
  if (minutes < 1) return `${seconds}s`;
  if (hours < 1) return `${minutes}m ${seconds % 60}s`;
  return hours < 24 ? `${hours}h ${minutes % 60}m` : `${number(Math.floor(hours / 24))}d ${hours % 24}h`;
}

/**
 * @param {number} ms
 * @param {number} nowMs
 */
export function relative(ms, nowMs) {
  if (Math.abs(ms - nowMs) < 1000) return 'just now';
  return ms < nowMs ? `${duration(nowMs - ms)} ago` : `in ${duration(ms - nowMs)}`;
}

/**
 * The time of day in the browser's time zone, such as `19:30:05 GMT+1`. Flags read a time without a zone as UTC.
 * @param {number} ms
 */
export function clock(ms) {
  return time.format(ms);
}

/** @param {number} ms */
export function utc(ms) {
  return ms > LAST_MS ? UNKNOWN : new Date(ms).toISOString().replace('T', ' ').replace(/\.\d+Z$/, ' UTC');
}

/**
 * Turns a message of the server, which starts in lower case, into a sentence. A leading address stays as it is.
 * @param {string} text
 */
export function sentence(text) {
  const capitalized = text.replace(/^[a-z](?=[a-z]*[ ,]|[a-z]*: )/, (letter) => letter.toUpperCase());
  return /[.!?`]$/.test(text) ? capitalized : `${capitalized}.`;
}

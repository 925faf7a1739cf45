// Passes options to the bridge, which checks their names and values, and checks the arguments that stay in JavaScript.

import { inspect, types } from 'node:util';

import { invalid } from './errors';

/** A number of milliseconds, or a text with a unit: `'250ms'`, `'30s'`, `'1h 30m'`, `'7d'`. */
export type Duration = number | string;

/** Every option can be left out or `undefined`. */
export type Optional<T> = { readonly [Name in keyof T]?: T[Name] | undefined };

export type WaitOptions = Optional<{
  timeout: Duration;
  /** Ends the wait, and rejects with the signal's reason. */
  signal: AbortSignal;
}>;

/** Returns the options as JSON, without the one that this package reads itself. */
export function encodeOptions(options: unknown, own?: string): string {
  if (options === undefined) return '';
  const object = expectOptions(options);
  return JSON.stringify(toJson(own === undefined ? object : { ...object, [own]: undefined }, 0));
}

export function expectOptions<Options>(options: Options | undefined): Partial<Options> {
  if (options !== undefined && !isRecord(options)) throw invalid(`the options must be an object, not ${describe(options)}`);
  return options ?? {};
}

/** `JSON.stringify` alone would drop a function, empty a `Map` and turn `NaN` into `null`. */
function toJson(value: unknown, depth: number): unknown {
  if (value === undefined || value === null || typeof value === 'string' || typeof value === 'boolean') return value;
  if (Number.isFinite(value)) return value;
  if (types.isDate(value)) return { $date: value.getTime() };
  if (depth < 3 && Array.isArray(value)) return value.map((item) => toJson(item, depth + 1));
  if (depth < 3 && isRecord(value)) {
    return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, toJson(item, depth + 1)]));
  }
  return { $other: [describe(value)] };
}

export function isRecord(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === '[object Object]';
}

export function expectString(value: unknown, what: string): string {
  if (typeof value !== 'string') throw invalid(`${what} must be a string, not ${describe(value)}`);
  return value;
}

export function expectFunction(value: unknown, what: string): void {
  if (typeof value !== 'function') throw invalid(`${what} must be a function, not ${describe(value)}`);
}

/** Returns the option `signal`, and throws its reason if it has aborted. */
export function signalOf(options: Pick<WaitOptions, 'signal'> | undefined): AbortSignal | undefined {
  const signal = options?.signal;
  if (signal !== undefined && typeof signal?.throwIfAborted !== 'function') {
    throw invalid(`the option signal must be an AbortSignal, not ${describe(signal)}`);
  }
  signal?.throwIfAborted();
  return signal;
}

/** Names a value without its contents, which may be large or secret. */
export function describe(value: unknown): string {
  if (typeof value === 'string' || typeof value === 'function') return `a ${typeof value}`;
  if (typeof value !== 'object' || value === null) return inspect(value);
  return `a value of type ${(value.constructor as { name: string } | undefined)?.name ?? 'Object'}`;
}

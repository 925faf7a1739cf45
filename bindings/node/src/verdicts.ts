// The errors that a handler throws, and how they are reported.

import { inspect, types } from 'node:util';

import { addon, checked } from './native';
import { type Duration, encodeOptions, type Optional } from './options';

/** Ends a cyclic chain of causes. */
const MAX_CAUSES = 8;
const MAX_REASON = 2000;

/** Makes a job a dead letter at once, because a retry cannot succeed. It also counts as the `cause` of another error. */
export class Reject extends Error {
  static { this.prototype.name = 'Reject'; }
}

/** Fails a job like any other error, but retries it `after` a delay of your choice instead of the group's backoff. */
export class Retry extends Error {
  static { this.prototype.name = 'Retry'; }

  /** @internal */
  readonly afterMs: number | null;

  constructor(message: string, options?: Optional<{ after: Duration; cause: unknown }>) {
    super(message, options);
    this.afterMs = delayMs(options);
  }
}

/** A task's arguments do not fit its declaration. Only this package throws it, and never to the application. */
export class Unreadable extends Error {}

/** A job's body cannot be decoded. Only this package throws it, and never to the application. */
export class Undecodable extends Error {}

export function delayMs(options: unknown): number | null {
  return checked(() => addon.delayMs(encodeOptions(options, 'cause')));
}

export interface Explanation {
  /** The error and its causes, outermost first. */
  reason: string;
  /** The innermost stack frame of the application, or an empty string. */
  place: string;
  verdict: Reject | Retry | undefined;
}

/** Never throws, whatever was thrown. */
export function explain(thrown: unknown): Explanation {
  try {
    const chain = [thrown];
    for (let last = thrown; isError(last) && last.cause !== undefined && chain.length < MAX_CAUSES; last = last.cause) {
      chain.push(last.cause);
    }
    const verdict = chain.find((error) => error instanceof Reject || error instanceof Retry);
    const reason = chain.map(summarize).join(': ').replace(/\n\s*/g, ' ').slice(0, MAX_REASON);
    return { reason, place: verdict ? '' : locate(thrown), verdict };
  } catch {
    return { reason: 'a value that cannot be printed', place: '', verdict: undefined };
  }
}

function summarize(error: unknown): string {
  if (!isError(error)) return typeof error === 'string' ? error : inspect(error, { breakLength: Infinity, depth: 1 });
  // The AggregateError of a failed connection has only a code.
  const message = error.message || (error as NodeJS.ErrnoException).code;
  if (!message) return error.name;
  return ['Error', 'Reject', 'Retry'].includes(error.name) ? message : `${error.name}: ${message}`;
}

function locate(error: unknown): string {
  const frames = (isError(error) && error.stack?.match(/(?<=^ {4})at .*:\d+\)?$/gm)) || [];
  const frame = frames.find((line) => !/\bnode:|node_modules/.test(line) && !line.includes(__dirname));
  return frame === undefined ? '' : `, ${frame.slice(0, 300)}`;
}

/** A DOMException is no native error, and an error of another realm is no instance. */
function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}

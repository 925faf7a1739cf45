// What jobs, broadcasts and requests have in common.

import { addon } from './native';
import type { Optional } from './options';

export type Headers = Readonly<Record<string, string | undefined>>;

/** A W3C trace context, in the form that OpenTelemetry's `propagation.inject` writes and `propagation.extract` reads. */
export type Trace = Optional<{ traceparent: string; tracestate: string; baggage: string }>;

export type MessageOptions = Optional<{
  /** Messages with the same key go to the same partition of the same broker, in order, while the fleet is stable. */
  key: string;
  headers: Headers;
  /** Becomes the headers `traceparent` and `tracestate`. Pass `job.trace` to continue a trace. */
  trace: Trace;
}>;

/** A message that a broker has confirmed. */
export interface Stored {
  /** A UUID, which stays the same across retries and brokers. */
  readonly id: string;
}

export type HeaderPairs = [name: string, value: string][];

export function toHeaders(pairs: HeaderPairs): Headers {
  return pairs.length === 0 ? {} : Object.fromEntries([...pairs, ...pairs.toReversed()]);
}

export class Message<T> {
  /** The decoded body. */
  declare readonly data: T;
  /** If a name repeats, this has its first value. */
  declare readonly headers: Headers;

  /** @internal */
  constructor(data: T, headers: HeaderPairs) {
    this.data = data;
    this.headers = toHeaders(headers);
  }

  /** The sender's trace context, if it has sent a valid one. */
  get trace(): Trace | undefined {
    const { traceparent = '', tracestate, baggage } = this.headers;
    if (!addon.isTraceparent(traceparent)) return undefined;
    return { traceparent, ...(tracestate && { tracestate }), ...(baggage && { baggage }) };
  }
}

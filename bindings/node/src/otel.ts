// `flota/otel`: a middleware that creates the spans of the Rust client, and propagates their context.

import {
  type Attributes, type Context, context, createTraceState, isSpanContextValid, type Link, propagation, ROOT_CONTEXT, type Span, SpanKind,
  SpanStatusCode, trace,
} from '@opentelemetry/api';

import { Ambiguous, BulkError, InvalidInput, NotSent } from './errors';
import type { Job } from './job';
import type { Headers, Stored } from './message';
import type { Outgoing } from './middleware';
import { addon } from './native';
import { addTraceHeaders } from './propagation';
import { explain, Reject } from './verdicts';

const TRACER = 'flota';

/** Runs the handler in the span `handle TOPIC`. Its parent is the sender's span, and never one in which the worker was started. */
export async function aroundJob(job: Job, next: () => Promise<unknown>): Promise<unknown> {
  const sender = extract(job.headers);
  const attributes = {
    ...messaging('handle', 'process', job),
    'messaging.consumer.group.name': job.group,
    'messaging.message.id': job.id,
    'messaging.destination.partition.id': String(job.partition),
    'messaging.flota.attempt': job.attempt,
  };
  const options = { kind: SpanKind.CONSUMER, attributes, links: linksOf(job) };
  const span = trace.getTracer(TRACER).startSpan(`handle ${job.topic}`, options, sender);
  try {
    return await context.with(trace.setSpan(sender, span), next);
  } catch (error) {
    if (job.isObeying(error)) throw error;
    const { reason, verdict } = explain(error);
    if (error instanceof Error && verdict !== error) span.recordException(error);
    fail(span, verdict instanceof Reject ? 'reject' : 'retry', reason);
    throw error;
  } finally {
    span.end();
  }
}

/** Runs a send in the span `send TOPIC`. A message that has a `traceparent` keeps it, and the span links to it. */
export async function aroundSend(message: Outgoing, next: () => Promise<Stored | Stored[]>): Promise<unknown> {
  const isTraced = message.headers.traceparent !== undefined;
  const options = { kind: SpanKind.PRODUCER, attributes: messaging('send', 'send', message), links: isTraced ? linksOf(message) : [] };
  const span = trace.getTracer(TRACER).startSpan(`send ${message.topic}`, options);
  const inside = trace.setSpan(context.active(), span);
  try {
    if (!isTraced) addTraceHeaders(message, inject(inside));
    const stored = await context.with(inside, next);
    if (Array.isArray(stored)) span.setAttribute('messaging.batch.message_count', stored.length);
    else span.setAttribute('messaging.message.id', stored.id);
    return stored;
  } catch (error) {
    if (error instanceof BulkError) span.setAttribute('messaging.batch.message_count', error.results.length);
    const first = error instanceof BulkError ? error.cause : error;
    fail(span, errorType(first), explain(first).reason);
    throw error;
  } finally {
    span.end();
  }
}

function messaging(name: string, type: string, { topic, task }: Pick<Outgoing, 'topic' | 'task'>): Attributes {
  return {
    'messaging.system': 'flota',
    'messaging.operation.name': name,
    'messaging.operation.type': type,
    'messaging.destination.name': topic,
    ...(task !== undefined && { 'messaging.flota.task': task }),
  };
}

/** Clients in other languages need the W3C headers, even if the global propagator has another format, as that of Sentry 10 has. */
function inject(inside: Context): Headers {
  const headers: Outgoing['headers'] = {};
  propagation.inject(inside, headers);
  const span = trace.getSpanContext(inside);
  if (headers.traceparent !== undefined || span === undefined || !isSpanContextValid(span)) return headers;
  const tracestate = span.traceState?.serialize();
  return { ...headers, traceparent: `00-${span.traceId}-${span.spanId}-0${span.traceFlags & 1}`, ...(tracestate && { tracestate }) };
}

function extract(headers: Headers): Context {
  const found = propagation.extract(ROOT_CONTEXT, headers);
  const { traceparent = '', tracestate } = headers;
  if (trace.getSpanContext(found) !== undefined || !addon.isTraceparent(traceparent)) return found;
  const [, traceId = '', spanId = '', flags = ''] = traceparent.split('-');
  const traceState = createTraceState(tracestate);
  return trace.setSpanContext(found, { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true });
}

function linksOf({ headers }: { headers: Headers }): Link[] {
  const sender = trace.getSpanContext(extract(headers));
  return sender === undefined ? [] : [{ context: sender }];
}

function fail(span: Span, type: string, message: string): void {
  span.setAttribute('error.type', type).setStatus({ code: SpanStatusCode.ERROR, message });
}

function errorType(error: unknown): string {
  if (error instanceof Ambiguous) return 'ambiguous';
  if (error instanceof InvalidInput) return 'rejected';
  if (!(error instanceof NotSent)) return '_OTHER';
  if (error.code === 'closed') return 'stopped';
  return error.code === 'refused' || error.code === 'out_of_memory' ? 'refused' : 'not_sent';
}

// `flota/sentry`: a middleware that gives each job its own Sentry scope, continues the sender's trace, and reports failures.

import {
  captureException, captureMessage, continueTrace, getActiveSpan, getTraceData, type Scope, startNewTrace, startSpan, withIsolationScope,
} from '@sentry/node';

import type { Job } from './job';
import type { Outcome, Outgoing } from './middleware';
import { addTraceHeaders } from './propagation';
import { explain, Retry } from './verdicts';

type Attempt = Pick<Outcome, 'topic' | 'group' | 'task' | 'id' | 'attempt'>;

/**
 * Counts the captured exceptions of each attempt until its outcome arrives. The entries of an existing stream may all have the empty
 * id. Outcomes can be lost, so the oldest keys make room.
 */
const explained = new Map<string, number>();
const MAX_EXPLAINED = 20_000;

/** Runs the handler in its own scope and span, and captures its error unless that is a `Retry` or obeys a stop or a cancellation. */
export function aroundJob(job: Job, next: () => Promise<unknown>): Promise<unknown> {
  const { 'sentry-trace': sentryTrace, baggage } = job.headers;
  const attributes = { ...messaging(job), 'messaging.message.id': job.id, 'messaging.message.retry.count': job.attempt - 1 };
  const handle = (): Promise<unknown> => startSpan({ name: nameOf(job), op: 'queue.process', attributes }, async () => {
    try {
      return await next();
    } catch (error) {
      if (!(explain(error).verdict instanceof Retry) && !job.isObeying(error)) capture(job, error);
      throw error;
    }
  });
  return withIsolationScope((scope) => {
    label(scope, job);
    return sentryTrace === undefined ? startNewTrace(handle) : continueTrace({ sentryTrace, baggage }, handle);
  });
}

/** Adds the current trace to a message, unless it has the header `sentry-trace`. */
export function aroundSend(message: Outgoing, next: () => Promise<unknown>): Promise<unknown> {
  const send = (): Promise<unknown> => {
    const { 'sentry-trace': sentryTrace, baggage } = getTraceData();
    if (sentryTrace !== undefined && message.headers['sentry-trace'] === undefined) {
      addTraceHeaders(message, { 'sentry-trace': sentryTrace, baggage }, 'sentry-');
    }
    return next();
  };
  // In Sentry 10, the option `onlyIfParent` would also turn off OpenTelemetry within the send.
  if (getActiveSpan() === undefined) return send();
  return startSpan({ name: nameOf(message), op: 'queue.publish', attributes: messaging(message) }, send);
}

/** Reports a dead letter that no captured exception explains, such as one with a bad body or after crashes. */
export function onOutcome(outcome: Outcome): void {
  if (outcome.state === 'done' || takeExplanation(keyOf(outcome)) || outcome.state !== 'dead') return;
  withIsolationScope((scope) => {
    label(scope, outcome);
    // The id keeps Sentry from dropping consecutive reports as duplicates, and the fingerprint groups them.
    const message = `the job ${outcome.id} of ${nameOf(outcome)} is a dead letter: ${outcome.error}`;
    const fingerprint = ['flota-dead-letter', outcome.topic, outcome.group, outcome.task ?? ''];
    startNewTrace(() => captureMessage(message, { level: 'error', fingerprint }));
  });
}

function capture(job: Job, error: unknown): void {
  captureException(error, { mechanism: { type: 'flota', handled: false } });
  explained.set(keyOf(job), (explained.get(keyOf(job)) ?? 0) + 1);
  if (explained.size > MAX_EXPLAINED) explained.delete(explained.keys().next().value!);
}

function takeExplanation(key: string): boolean {
  const count = explained.get(key) ?? 0;
  if (count > 1) explained.set(key, count - 1);
  else explained.delete(key);
  return count > 0;
}

function label(scope: Scope, job: Attempt): void {
  const { topic, group, task, id, attempt } = job;
  scope.setTransactionName(nameOf(job));
  scope.setTags({ 'flota.topic': topic, 'flota.group': group, 'flota.task': task, 'flota.id': id, 'flota.attempt': attempt });
}

function messaging({ topic }: Pick<Outgoing, 'topic'>): Record<string, string> {
  return { 'messaging.system': 'flota', 'messaging.destination.name': topic };
}

function nameOf({ topic, task }: Pick<Outgoing, 'topic' | 'task'>): string {
  return task ?? topic;
}

function keyOf({ group, id, attempt }: Attempt): string {
  return `${group} ${id} ${attempt}`;
}

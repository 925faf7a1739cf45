// The option `middleware`: its types, and the rules for calling it around handlers and sends.

import { invalid } from './errors';
import type { Job } from './job';
import type { Log } from './log';
import type { Stored } from './message';
import { describe, expectFunction } from './options';
import { explain } from './verdicts';

/** Wraps the handlers and sends of topics and tasks, and observes how jobs end. It has at least one of the three methods. */
export interface Middleware {
  /**
   * Runs in the job's async context, after decoding. Call `next` once, and return or await its promise. An error counts as the handler's.
   * Only the handler can make a job succeed: if `next` is not called or its error is caught, the job fails, unless you snooze it.
   */
  aroundJob?(job: Job, next: () => Promise<unknown>): unknown;
  /**
   * Runs in the sender's async context, once for a bulk send. Change the `headers`, call `next` once, and return or await its promise.
   * An error before `next` prevents the send. A later one is only logged, so the sender always learns what became of its message.
   */
  aroundSend?(message: Outgoing, next: () => Promise<Stored | Stored[]>): unknown;
  /** Gets each outcome that this client has settled, at most once. A promise is not awaited before the next call. Errors are logged. */
  onOutcome?(outcome: Outcome): unknown;
}

export interface Outgoing {
  readonly topic: string;
  readonly task: string | undefined;
  /** If a bulk send has a function for its options, this starts empty, and gives each message the headers that it lacks. */
  headers: Record<string, string | undefined>;
}

/** How an attempt has ended, or a job that has reached no handler. A broker has confirmed it. */
export interface Outcome {
  readonly topic: string;
  readonly group: string;
  readonly task: string | undefined;
  readonly id: string;
  readonly attempt: number;
  readonly state: 'done' | 'retrying' | 'dead' | 'cancelled' | 'expired';
  /** Why a job that is retrying or dead has failed. */
  readonly error: string | undefined;
  /** The handler's time in milliseconds, if the job has reached it. */
  readonly duration: number | undefined;
}

/** One method of a middleware, bound to it. */
export type Hook<Method extends keyof Middleware> = NonNullable<Middleware[Method]>;
export type Hooks = { readonly [Method in keyof Middleware]-?: readonly Hook<Method>[] };

/** Decides the result of one layer whose hook has ended. `inner` is the promise of `next`, if the hook has called it. */
type Conclude<T> = (inner: Promise<T> | undefined, thrown: { error: unknown } | undefined) => T | Promise<T>;

const METHODS = ['aroundJob', 'aroundSend', 'onOutcome'] as const;

/** @internal */
export function readHooks(list: unknown = []): Hooks {
  if (!Array.isArray(list)) throw invalid(`the option middleware must be an array, not ${describe(list)}`);
  const hooks: Record<keyof Middleware, unknown[]> = { aroundJob: [], aroundSend: [], onOutcome: [] };
  for (const [index, middleware] of (list as (Partial<Record<keyof Middleware, () => unknown>> | null | undefined)[]).entries()) {
    const methods = METHODS.filter((method) => middleware?.[method] !== undefined);
    if (methods.length === 0) {
      throw invalid(`middleware[${index}] must be an object with aroundJob, aroundSend or onOutcome, not ${describe(middleware)}`);
    }
    for (const method of methods) {
      expectFunction(middleware?.[method], `middleware[${index}].${method}`);
      hooks[method].push(middleware?.[method]?.bind(middleware));
    }
  }
  return hooks as Hooks;
}

/** @internal */
export function aroundJob(hooks: Hooks['aroundJob'], job: Job, handler: () => unknown): Promise<unknown> {
  return nest(hooks, 0, job, handler, async (inner, thrown) => {
    if (thrown !== undefined) {
      // The job keeps its slot and its key while its handler runs.
      await inner?.catch(ignore);
      throw thrown.error;
    }
    if (job.isSnoozed) return await inner?.catch(ignore);
    // An acknowledgement would turn a forgotten call, `await` or `throw` into the loss of jobs.
    if (inner === undefined) throw invalid('aroundJob has returned without calling next, so the handler has not run');
    return await inner;
  });
}

/** @internal */
export function aroundSend<T extends Stored | Stored[]>(
  hooks: Hooks['aroundSend'], message: Outgoing, log: Log, send: () => Promise<T>,
): Promise<T> {
  return nest<Outgoing, T>(hooks, 0, message, send, async (inner, thrown) => {
    if (inner === undefined) throw thrown ? thrown.error : invalid('not sent: aroundSend has returned without calling next');
    const failure = await inner.then(ignore, (error: unknown) => error);
    if (thrown !== undefined && (failure === undefined || thrown.error !== failure)) {
      const reason = explain(thrown.error).reason;
      log.warn('middleware_failed', `aroundSend has failed after calling next; the send to ${message.topic} keeps its result: ${reason}`);
    }
    return await inner;
  });
}

/** Calls the hooks from `index` on, each inside the one before, and `core` inside the last. It waits for nothing that they do not. */
function nest<Subject, T>(
  hooks: readonly ((subject: Subject, next: () => Promise<T>) => unknown)[],
  index: number, subject: Subject, core: () => T | Promise<T>, conclude: Conclude<T>,
): Promise<T> {
  const hook = hooks[index];
  if (hook === undefined) return attempt(core);
  let inner: Promise<T> | undefined;
  let isOpen = true;
  let isHookRunning = true;
  const next = (): Promise<T> => {
    if (!isOpen) return handled(Promise.reject(invalid('a middleware may call next only once, and only before it has returned')));
    isOpen = false;
    inner = nest(hooks, index + 1, subject, core, conclude);
    return isHookRunning ? inner : handled(inner);
  };
  const returned = attempt(() => hook(subject, next));
  isHookRunning = false;
  // A hook that returns the promise of `next` costs no further promise.
  if (returned === inner) return inner;
  if (inner !== undefined) void handled(inner);
  const end = (thrown?: { error: unknown }): T | Promise<T> => ((isOpen = false), conclude(inner, thrown));
  return returned.then(() => end(), (error: unknown) => end({ error }));
}

function attempt<T>(call: () => T | Promise<T>): Promise<T> {
  try {
    return Promise.resolve(call());
  } catch (error) {
    // eslint-disable-next-line @typescript-eslint/prefer-promise-reject-errors -- it is whatever the application has thrown
    return Promise.reject(error);
  }
}

/** A rejection that a hook ignores must not end the process. */
function handled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(ignore);
  return promise;
}

function ignore(): undefined {
  return undefined;
}

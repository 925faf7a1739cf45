// Calls the application's handlers, and reports how they end. The bridge decides everything else.

import { AsyncResource } from 'node:async_hooks';
import { performance } from 'node:perf_hooks';
import { scheduler } from 'node:timers/promises';

import { Aborted, type ErrorCode, invalid } from './errors';
import type { Event } from './events';
import type { Body, NativeClient, Token } from './native';
import { explain, Reject, Retry, Undecodable, Unreadable } from './verdicts';

/** After starting handlers for this long, the event loop gets a turn for signals, sockets and acknowledgements. */
const SLICE_MS = 5;

/** The part of a runner that depends on its kind. */
export interface Adapter {
  start(call: Call, details: never, body: Buffer): unknown;
  encode(returned: unknown, details: never): Body | undefined;
  /** Whether the reason for a failure goes to a caller, who has no use for file names. */
  readonly isReply?: boolean;
}

/** One call of a handler. */
export class Call {
  readonly #native: NativeClient;
  readonly #token: Token;
  #controller: AbortController | undefined;
  #snoozeMs: number | undefined;
  #hasEnded = false;

  constructor(native: NativeClient, token: Token) {
    this.#native = native;
    this.#token = token;
  }

  /** Created on first use, because a signal costs more than the rest of a job. */
  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  get isSnoozed(): boolean {
    return this.#snoozeMs !== undefined;
  }

  abort(code: ErrorCode, message: string): void {
    (this.#controller ??= new AbortController()).abort(new Aborted(code, message));
  }

  progress(percent: number): void {
    this.#native.progress(this.#token, percent);
  }

  snooze(afterMs: number): void {
    if (this.#hasEnded) throw invalid('cannot snooze a job after its handler has returned');
    this.#snoozeMs = afterMs;
  }

  succeed(adapter: Adapter, returned: unknown, details: never): void {
    this.#hasEnded = true;
    if (this.#snoozeMs === undefined) this.#native.done(this.#token, adapter.encode(returned, details));
    else this.#native.snooze(this.#token, this.#snoozeMs);
  }

  fail(adapter: Adapter, error: unknown): void {
    this.#hasEnded = true;
    const { reason, place, verdict } = explain(error);
    if (error instanceof Unreadable) this.#native.unreadable(this.#token, reason);
    else if (error instanceof Undecodable) this.#native.undecodable(this.#token, reason);
    else if (verdict instanceof Retry) this.#native.retry(this.#token, reason, verdict.afterMs);
    else if (verdict instanceof Reject) this.#native.reject(this.#token, reason);
    else this.#native.retry(this.#token, adapter.isReply ? reason : reason + place, null);
  }
}

type Offer = Event<[runner: Token, details: never]>;

export class Handlers {
  readonly #native: NativeClient;
  readonly #onOutcome: () => void;
  readonly #runners = new Map<Token, (offer: Offer) => void>();
  readonly #running = new Map<Token, Call>();
  readonly #waiting: Offer[] = [];
  #sliceEnd = 0;
  #isYielding = false;

  constructor(native: NativeClient, onOutcome: () => void) {
    this.#native = native;
    this.#onOutcome = onOutcome;
  }

  /** Each call of the handler gets its own copy of the present async context, so that `enterWith` affects no other. */
  add(runner: Token, adapter: Adapter): void {
    const scope = new AsyncResource('flota.runner');
    const start = (offer: Offer): void => void new AsyncResource('flota.handler').runInAsyncScope(this.#run, this, adapter, offer);
    this.#runners.set(runner, (offer) => scope.runInAsyncScope(start, undefined, offer));
  }

  remove(runner: Token): void {
    this.#runners.delete(runner);
  }

  offer(event: Event): void {
    this.#waiting.push(event as Offer);
  }

  interrupt({ token, value }: Event): void {
    this.#running.get(token)?.abort(...(value as [ErrorCode, string]));
  }

  abandon(): void {
    for (const call of this.#running.values()) call.abort('stopped', 'the client has closed, and the grace period is over');
  }

  /** `atLeastOne` ensures progress on a machine that is so busy that each slice passes unused. */
  startWaiting(atLeastOne = false): void {
    if (this.#isYielding || this.#waiting.length === 0) return;
    let started = 0;
    for (const offer of this.#waiting) {
      if (performance.now() > this.#sliceEnd && !(atLeastOne && started === 0)) break;
      started += 1;
      const start = this.#runners.get(offer.value[0]);
      if (start !== undefined && this.#native.begin(offer.token)) start(offer);
    }
    this.#waiting.splice(0, started);
    if (this.#waiting.length === 0) return;
    this.#isYielding = true;
    // Unlike `setImmediate`, this is not stopped by a test's fake timers.
    void scheduler.yield().then(() => {
      this.#isYielding = false;
      this.#sliceEnd = performance.now() + SLICE_MS;
      this.startWaiting(true);
    });
  }

  async #run(adapter: Adapter, { token, value, body }: Offer): Promise<void> {
    const call = new Call(this.#native, token);
    this.#running.set(token, call);
    try {
      call.succeed(adapter, await adapter.start(call, value[1], body), value[1]);
    } catch (error) {
      call.fail(adapter, error);
    }
    this.#running.delete(token);
    this.#onOutcome();
  }
}

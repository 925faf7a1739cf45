// Passes outcomes to `onOutcome`.

import type { Log } from './log';
import type { Hook, Outcome } from './middleware';
import { PATIENCE_MS } from './outbound';
import { explain } from './verdicts';

export type OutcomeFields = [
  topic: string, group: string, task: string | null, id: string, attempt: number,
  state: Outcome['state'], error: string | null, duration: number | null,
];

/** The bridge has the same limit for the outcomes that a blocked event loop has not taken. */
const MAX_UNFINISHED = 10_000;

/** One `onOutcome`, and its calls whose promises are pending. */
export class Observer {
  readonly #hook: Hook<'onOutcome'>;
  readonly #log: Log;
  #unfinished = 0;
  #isDropping = false;
  #onIdle: (() => void) | undefined;

  constructor(hook: Hook<'onOutcome'>, log: Log) {
    this.#hook = hook;
    this.#log = log;
  }

  /** Each hook gets its own object, so that it cannot change what another sees. */
  report([topic, group, task, id, attempt, state, error, duration]: OutcomeFields): void {
    if (this.#unfinished >= MAX_UNFINISHED) return this.#drop();
    const outcome = {
      topic, group, task: task ?? undefined, id, attempt, state, error: error ?? undefined, duration: duration ?? undefined,
    };
    try {
      const returned = this.#hook(outcome) as Partial<PromiseLike<unknown>> | undefined;
      if (typeof returned?.then === 'function') void this.#follow(returned, id);
    } catch (error) {
      this.#fail(id, error);
    }
  }

  /** Waits for the pending promises, so that a program can exit after its close. */
  async finish(): Promise<void> {
    if (this.#unfinished === 0) return;
    let timer;
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve;
      timer = setTimeout(resolve, PATIENCE_MS);
    });
    clearTimeout(timer);
    if (this.#unfinished === 0) return;
    this.#log.warn('middleware_slow', `the client has closed without waiting any longer for ${this.#unfinished} call(s) of onOutcome`);
  }

  async #follow(returned: unknown, id: string): Promise<void> {
    this.#unfinished += 1;
    try {
      await returned;
    } catch (error) {
      this.#fail(id, error);
    }
    this.#unfinished -= 1;
    if (this.#unfinished > 0) return;
    this.#isDropping = false;
    this.#onIdle?.();
  }

  #fail(id: string, error: unknown): void {
    const { reason, place } = explain(error);
    this.#log.warn('middleware_failed', `onOutcome has failed for the job "${id}": ${reason}${place}`);
  }

  #drop(): void {
    if (this.#isDropping) return;
    this.#isDropping = true;
    this.#log.warn('outcomes_dropped', `outcomes are dropped while ${MAX_UNFINISHED} calls of onOutcome are unfinished; make it faster`);
  }
}

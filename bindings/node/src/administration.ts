// Counts, dead letters and pausing, for groups and sets of tasks.

import type { Client } from './client';
import { decodeResult } from './codec';
import { type HeaderPairs, type Headers, toHeaders } from './message';
import type { Handle } from './native';
import { type Duration, encodeOptions, type Optional } from './options';

/** The jobs of a group on all brokers. */
export interface Counts {
  readonly waiting: number;
  /** Jobs that a worker has fetched and not yet settled. */
  readonly running: number;
  readonly retrying: number;
  /** Delayed messages of the whole topic. */
  readonly scheduled: number;
  /** Dead letters of all groups of the topic. */
  readonly dead: number;
  readonly isPaused: boolean;
  /** Whether a broker could not be read, so that its jobs are missing. */
  readonly isPartial: boolean;
}

/** A job that has failed for good. It is kept until it is replayed or dropped. */
export interface DeadLetter {
  readonly id: string;
  readonly task: string | undefined;
  /** The body. If it is not JSON, it is a string, or a Buffer if it is not UTF-8. */
  readonly data: unknown;
  readonly headers: Headers;
  /** The last error, or `deliveries` if the job's workers have crashed. */
  readonly reason: string;
  readonly attempts: number;
}

/** A dead letter must match every filter that is given. */
type Filters = Optional<{
  ids: readonly string[];
  task: string;
  /** A part of the reason. */
  reason: string;
  /** Selects the jobs that have died within this duration, or after this time. */
  since: Duration | Date;
}>;

type CountsFields = [number, number, number, number, number, boolean, boolean];
type LetterFields = [id: string, task: string | null, headers: HeaderPairs, reason: string, attempts: number, length: number];

/** What an operator does with a group. It works in any process, with or without a runner. */
export class Administered {
  readonly #client: Client;
  readonly #group: Handle<'group'>;

  /** @internal */
  constructor(client: Client, group: Handle<'group'>) {
    this.#client = client;
    this.#group = group;
  }

  /** Counts the jobs in each state. It reads every broker, so call it for a page or a check, and not for each job. */
  async counts(): Promise<Counts> {
    const { value } = await this.#client.request<CountsFields>((native) => native.counts(this.#group));
    const [waiting, running, retrying, scheduled, dead, isPaused, isPartial] = value;
    return { waiting, running, retrying, scheduled, dead, isPaused, isPartial };
  }

  /** Lists this group's dead letters, up to the `limit`, 100 by default. Rejects while a broker is unavailable. */
  async deadLetters(options?: Filters & Optional<{ limit: number }>): Promise<DeadLetter[]> {
    const json = encodeOptions(options);
    const { value, body } = await this.#client.request<LetterFields[]>((native) => native.deadLetters(this.#group, json));
    let end = 0;
    return value.map(([id, task, headers, reason, attempts, length]) => {
      const data = decodeResult(body.subarray(end, (end += length)));
      return { id, task: task ?? undefined, data, headers: toHeaders(headers), reason, attempts };
    });
  }

  /**
   * Gives the selected dead letters to this group again, and returns their number. Rejects with `InvalidInput` unless it has
   * filters or else `all: true`. While a broker is unavailable, it replays those of the others and then rejects.
   */
  async replay(options: Filters & Optional<{ all: boolean }>): Promise<number> {
    return (await this.#client.request<number>((native) => native.replay(this.#group, encodeOptions(options)))).value;
  }

  /** Makes all workers stop fetching within about a second. They finish the jobs that they have. Rejects if none has ever run. */
  async pause(): Promise<void> {
    await this.#client.request((native) => native.setPaused(this.#group, true));
  }

  /** Ends a pause, whoever has begun it. */
  async resume(): Promise<void> {
    await this.#client.request((native) => native.setPaused(this.#group, false));
  }
}

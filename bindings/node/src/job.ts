// The message that the handler of a group or a task receives.

import { type Aborted, invalid } from './errors';
import type { Call } from './handlers';
import { type HeaderPairs, Message } from './message';
import { describe, type Duration } from './options';
import { delayMs } from './verdicts';

export const TASK_HEADER = 'flota-task';

/** Identifies the lease of an exclusive partition. Within one `store` and partition, a later owner has a larger token. */
export interface Fence {
  readonly store: string;
  readonly token: bigint;
}

export type JobDetails = [
  id: string, key: string | null, headers: HeaderPairs, attempt: number, partition: number, fence: [string, string] | null,
];

export type JobCall = Pick<Call, 'signal' | 'isSnoozed' | 'progress' | 'snooze'>;

/** A delivered message. Returning from the handler acknowledges it, and throwing retries it. */
export class Job<T = unknown> extends Message<T> {
  /** Stays the same across retries and brokers. It is empty if another program has stored an entry without an id. */
  readonly id: string;
  readonly key: string | undefined;
  /** Starts at 1, and increases after a failure or a crash. */
  readonly attempt: number;
  readonly topic: string;
  readonly group: string;
  /** The name of the task, if the message is one. */
  readonly task: string | undefined;
  readonly partition: number;
  readonly #fence: JobDetails[5];
  readonly #call: JobCall;

  /** @internal */
  constructor(call: JobCall, topic: string, group: string, details: [...JobDetails, ...unknown[]], data: T) {
    const [id, key, headers, attempt, partition, fence] = details;
    super(data, headers);
    this.id = id;
    this.key = key ?? undefined;
    this.attempt = attempt;
    this.topic = topic;
    this.group = group;
    this.task = this.headers[TASK_HEADER];
    this.partition = partition;
    this.#fence = fence;
    this.#call = call;
  }

  /** Set if the group has exclusive partitions. */
  get fence(): Fence | undefined {
    return this.#fence === null ? undefined : { store: this.#fence[0], token: BigInt(this.#fence[1]) };
  }

  /**
   * Aborts at the handler's timeout, on a cancellation, and when the grace period of a stop ends. Its reason is an `Aborted`.
   * The job keeps its slot and its key until the handler returns, and a success still counts; after a stop, only within its timeout.
   */
  get signal(): AbortSignal {
    return this.#call.signal;
  }

  /** @internal */
  get isSnoozed(): boolean {
    return this.#call.isSnoozed;
  }

  /**
   * Whether a handler that throws this only obeys a stop or a cancellation. Node's own `AbortError` has the reason as its cause.
   * @internal
   */
  isObeying(error: unknown): boolean {
    const reason = this.signal.reason as Aborted | undefined;
    return reason !== undefined && reason.code !== 'handler_timeout' && [error, (error as Error | undefined)?.cause].includes(reason);
  }

  /** Sets the progress in the job's status, from 0 to 100. It is stored once a second, for a task or with the option `track`. */
  progress(percent: number): void {
    if (typeof percent !== 'number') throw invalid(`the progress must be a number from 0 to 100, not ${describe(percent)}`);
    this.#call.progress(percent);
  }

  /** Postpones the job without using an attempt, if the handler then returns: `return job.snooze('30s')`. */
  snooze(after: Duration): void {
    this.#call.snooze(delayMs({ after: after ?? null }) ?? 0);
  }
}

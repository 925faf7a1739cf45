// Consumer groups, and the status of their jobs.

import { Administered } from './administration';
import type { Client } from './client';
import { type Codec, decodeResult, encodeResult } from './codec';
import { invalid } from './errors';
import type { Event } from './events';
import { Job, type JobDetails } from './job';
import { aroundJob } from './middleware';
import { type Body, checked, type Destination, type Handle } from './native';
import { type Duration, encodeOptions, expectFunction, expectString, type Optional, signalOf, type WaitOptions } from './options';
import { explain, Undecodable } from './verdicts';
import { Runner } from './worker';

/** A limit that all workers with the same `name` share, whatever their topic, group and language. */
export type Limit = { readonly name: string } & Optional<{
  /** Jobs that start per second, evenly spaced. */
  rate: number;
  /** Jobs that run at once. */
  concurrency: number;
  /** Jobs of each tenant that run at once. It needs `perKey` or `perHeader`. */
  concurrencyEach: number;
  /** Applies `rate` and `concurrencyEach` to each message key separately. */
  perKey: boolean;
  /** Applies `rate` and `concurrencyEach` to each value of this header separately. */
  perHeader: string;
}>;

export type GroupOptions = Optional<{
  /** Handlers that run at once. Default: 256, or the slots of the `pool`. */
  concurrency: number;
  /** Messages that are fetched and not yet settled. By default, it adapts to the handlers' speed. */
  inFlight: number;
  /** Stops fetching ahead at this size. Default: 32 MiB. */
  prefetchBytes: number;
  /** Where a new group starts. Default: `oldest`. */
  start: 'oldest' | 'now';
  /** Aborts `job.signal` after this time. Default: 25 s. */
  handlerTimeout: Duration;
  /** Aborts `job.signal` this long after a stop. Default: 10 s. */
  grace: Duration;
  /** How long a dead worker keeps its messages. A blocked event loop does not count. Default: 30 s, or 15 s if `partitioned`. */
  claimAfter: Duration;
  /** How often this worker looks for the messages of dead ones. Default: 5 s. */
  claimPeriod: Duration;
  /** The attempts after which a job becomes a dead letter. Default: 5. */
  maxDeliveries: number;
  /** The delay of the first retry, which doubles up to `cap`. Default: 1 s and 5 minutes. */
  retry: Optional<{ base: Duration; cap: Duration }>;
  /** Skips a message whose id this group has handled within this time. */
  dedupe: Duration;
  /** Leases each partition to one worker at a time. An `order` implies it. */
  partitioned: boolean;
  /** Handles the messages of each key, or of each partition, one at a time. */
  order: 'none' | 'key' | 'partition';
  /** Whether later messages of an ordered key overtake a retry (the default), or wait for it. */
  onRetry: 'requeue' | 'block';
  /** Jobs of one key that this worker runs at once. */
  perKey: number;
  /** Jobs that this worker starts per second. */
  rate: number;
  limit: Limit | readonly Limit[];
  /** Lets the message keys take turns, so that one with a large backlog does not delay the others. */
  fairByKey: boolean;
  /** Lets the values of this header take turns. */
  fairByHeader: string;
  /** Takes the handler slots from a pool of `fleet.pool`. */
  pool: Pool;
  /** The priority in the `pool`; a higher one gets more slots. Default: 1. */
  weight: number;
  /** Keeps the status, progress and result of each job for this time, and obeys `topic.cancel`. */
  track: Duration;
}>;

/** A queued job is `waiting`. Unless it is a task or has a `unique` name, it is `unknown` until its group has had a worker with `track`. */
export type JobState =
  | 'unknown' | 'scheduled' | 'waiting' | 'running' | 'stalled' | 'retrying'
  | 'done' | 'dead' | 'cancelled' | 'expired' | 'replaced';

export interface JobStatus<Result = unknown> {
  readonly state: JobState;
  /** Whether the job has ended. */
  readonly isFinal: boolean;
  /** Whether a broker could not be read, and may have a newer record. */
  readonly isPartial: boolean;
  readonly attempt: number | undefined;
  readonly progress: number | undefined;
  /** What the handler has returned, up to 64 KiB. A result that is not JSON is a string, or a Buffer if it is not UTF-8. */
  readonly result: Result | undefined;
  /** Why a job that is retrying or dead has failed. */
  readonly error: string | undefined;
}

type StatusFields = [JobState, boolean, boolean, number | null, number | null, string | null];

/** Handler slots that several groups of one process share. */
export class Pool {
  readonly #handle: Handle<'pool'>;

  /** @internal */
  constructor(handle: Handle<'pool'>) {
    this.#handle = handle;
  }

  /** @internal */
  static handleOf(pool: unknown): Handle<'pool'> | undefined {
    if (pool === undefined || pool instanceof Pool) return pool && pool.#handle;
    throw invalid('the option pool must be the result of fleet.pool()');
  }
}

interface Source<T> {
  readonly name: string;
  readonly handle: Destination;
  readonly codec: Codec<T>;
}

/** A consumer group of a topic. It consumes nothing until you call `run`. */
export class Group<T = unknown, Result = unknown> extends Administered {
  readonly name: string;
  readonly #client: Client;
  readonly #topic: Source<T>;
  readonly #handle: Handle<'group'>;
  readonly #isTracked: boolean;

  /** @internal */
  constructor(client: Client, topic: Source<T>, name: string, options: GroupOptions | undefined) {
    expectString(name, 'the name of a group');
    const handle = checked(() => client.native.group(topic.handle, name, encodeOptions(options, 'pool'), Pool.handleOf(options?.pool)));
    super(client, handle);
    this.name = name;
    this.#client = client;
    this.#topic = topic;
    this.#handle = handle;
    this.#isTracked = options?.track !== undefined;
  }

  /** Starts to call `handler` for each job. Returning acknowledges the job, a `Reject` dead-letters it, and other errors retry it. */
  run(handler: (job: Job<T>) => Result | void | PromiseLike<Result | void>, ...rest: never[]): Runner {
    expectFunction(handler, 'the handler');
    if (rest.length > 0) throw invalid('run takes only a handler; pass the options to group');
    const { name: topic, codec } = this.#topic;
    const hooks = this.#client.hooks.aroundJob;
    return new Runner(this.#client, () => this.#client.native.consume(this.#handle), {
      start: (call, details: JobDetails, body) => {
        const job = new Job(call, topic, this.name, details, decodeBody(codec, body));
        return hooks.length === 0 ? handler(job) : aroundJob(hooks, job, () => handler(job));
      },
      encode: (result) => (this.#isTracked ? this.#encode(result) : undefined),
    });
  }

  /** Returns the status of a job. The group's workers need the option `track`, but this handle does not. */
  status(id: string): Promise<JobStatus<Result>> {
    return this.#lookUp(id);
  }

  /** Returns the status once it is final, or the last one after the `timeout`, 1 minute by default. Check its `state`. */
  async wait(id: string, options?: WaitOptions): Promise<JobStatus<Result>> {
    return await this.#lookUp(id, encodeOptions(options, 'signal'), signalOf(options));
  }

  async #lookUp(id: string, waitOptions?: string, signal?: AbortSignal): Promise<JobStatus<Result>> {
    expectString(id, 'the id');
    return toStatus(await this.#client.request((native) => native.status(this.#handle, id, waitOptions), { signal }));
  }

  /** An arrow function often returns something by accident, which must not repeat a job that has succeeded. */
  #encode(result: unknown): Body | undefined {
    try {
      return encodeResult(result);
    } catch (error) {
      this.#client.log.warn('result_not_stored', `a job of ${this.#topic.name} is done without its result: ${explain(error).reason}`);
      return undefined;
    }
  }
}

/** @internal */
export function toStatus<Result>({ value, body }: Event<StatusFields>): JobStatus<Result> {
  const [state, isFinal, isPartial, attempt, progress, error] = value;
  const result = decodeResult(body) as Result | undefined;
  return { state, isFinal, isPartial, attempt: attempt ?? undefined, progress: progress ?? undefined, result, error: error ?? undefined };
}

function decodeBody<T>(codec: Codec<T>, body: Buffer): T {
  try {
    return codec.decode(body);
  } catch (error) {
    throw new Undecodable(explain(error).reason);
  }
}

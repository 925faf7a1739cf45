// Topics, existing streams and recurring jobs.

import type { Writable } from 'node:stream';

import type { Client } from './client';
import type { BodyOptions, Codec } from './codec';
import { Group, type GroupOptions } from './group';
import type { MessageOptions, Stored } from './message';
import { addon, checked, type Destination } from './native';
import { type Duration, encodeOptions, expectFunction, expectString, type Optional } from './options';
import { type EachOptions, Sender } from './sender';
import { Runner } from './worker';

/** Which messages each partition of each broker keeps. `maxLen` and `maxAge` delete even those that nobody has handled. */
export type Retention = Optional<{
  /** Whether a message is deleted once every group has handled it. Default: true. */
  acked: boolean;
  maxLen: number;
  maxAge: Duration;
}>;

export type StreamOptions<T> = BodyOptions<T> & Optional<{
  /** The field that is the body of another program's entries. Default: an object of all fields. */
  bodyField: string;
  retention: Retention;
}>;

export type TopicOptions<T> = StreamOptions<T> & Optional<{
  /** The partitions on each broker, from 1 to 1,000. The first service that gives a count sets it. */
  partitions: number;
  /** How many replicas of its broker must confirm each send. Default: 0. */
  replicas: number;
  /** Each message with a key waits this long, and replaces the waiting message of that key. */
  debounce: Duration;
  /** Whether a send whose confirmation is lost is repeated (the default), or fails as `Ambiguous`. */
  policy: 'at-least-once' | 'at-most-once';
  /** How long a send waits for a broker. Default: that of the fleet. */
  wait: Duration;
}>;

export type SendOptions = MessageOptions & Optional<{
  delay: Duration;
  /** Delivers the message at this time on the broker's clock. */
  at: Date;
  /** Consumers skip the message this long after it was stored or, if it is delayed, has entered the topic. */
  expires: Duration;
  expiresAt: Date;
  /** Derives the id from this name. A second message of the name is skipped if it is a task, or by a group with `dedupe`. */
  unique: string;
  /** The message's id, a UUID. Default: a new one. */
  id: string;
}>;

/** Give `every` or `cron`. */
export type RecurOptions = MessageOptions & Optional<{
  /** Ticks at each multiple of this period since 1970, from 100 ms to 366 days. */
  every: Duration;
  /** Five fields, or six with seconds first. */
  cron: string;
  /** The time zone of `cron`, such as `Europe/Madrid`. Default: UTC. */
  zone: string;
  /** How old the latest missed tick may be to still be sent. Default: 1 hour. */
  catchUp: Duration;
  /** Skips a tick while the previous one waits or runs. */
  noOverlap: boolean;
}>;

export interface Recurring<T> {
  /**
   * Starts to send what `build` returns for each tick. Without it, the body is `null`. Any number of processes together send each
   * tick once. If `build` throws or takes over 30 s, that is logged and it is called again. A stop waits for it.
   */
  run(build?: (tick: Date) => T | PromiseLike<T>): Runner;
}

/**
 * - `marked`: groups with the option `track` skip the job, or abort its signal.
 * - `removed`: the job was still scheduled, and has been deleted.
 * - `untracked`: no consumer is known to have the option `track`, so the job may still run.
 * - `finished`, `not_found`: the job has ended, or no job has this unique name. Nothing was changed.
 */
export type Cancellation = 'marked' | 'removed' | 'untracked' | 'finished' | 'not_found';

/** Returns the id of the messages that are sent with this `unique` name. */
export function uniqueId(name: string): string {
  return addon.uniqueId(expectString(name, 'the name'));
}

/** An existing stream of another program, which Flota only consumes. */
export class Stream<T = unknown> {
  readonly name: string;
  /** @internal */
  protected readonly client: Client;
  /** @internal */
  protected readonly handle: Destination;
  /** @internal */
  protected readonly codec: Codec<T>;

  /** @internal */
  constructor(client: Client, name: string, handle: Destination, codec: Codec<T>) {
    this.name = name;
    this.client = client;
    this.handle = handle;
    this.codec = codec;
  }

  /** Describes a consumer. Each group receives every message, and its consumers share the work. `Result` is what they return. */
  group<Result = unknown>(name: string, options?: GroupOptions): Group<T, Result> {
    return new Group(this.client, { name: this.name, handle: this.handle, codec: this.codec }, name, options);
  }

  /** Cancels a job for every group that has the option `track`, and deletes it if it is still scheduled. */
  async cancel(id: string): Promise<Cancellation> {
    return (await this.client.request<Cancellation>((native) => native.cancel(this.handle, expectString(id, 'the id')))).value;
  }
}

/** A work queue that spans the fleet. If `parse` converts the bodies, give their type before that as `Sent`. */
export class Topic<T = unknown, Sent = T> extends Stream<T> {
  readonly #sender = new Sender<Sent, SendOptions>(this.client, this.handle, this.codec, { topic: this.name, task: undefined });

  /** Resolves once a broker has stored the message. Rejects with `InvalidInput`, `NotSent` or `Ambiguous`. */
  send(data: Sent, options?: SendOptions): Promise<Stored> {
    return this.#sender.send(data, options);
  }

  /** Sends many messages in order. If any fails, it rejects with a `BulkError` once all have their result. */
  sendAll(items: Iterable<Sent>, options?: EachOptions<Sent, SendOptions>): Promise<Stored[]> {
    return this.#sender.sendAll(items, options);
  }

  /** Returns an object stream for large or endless input: `await pipeline(rows, topic.writable())`. A failed send ends it. */
  writable(options?: EachOptions<Sent, SendOptions>): Writable {
    return this.#sender.writable(options);
  }

  /** Describes a job that is sent on a schedule. Its messages have the header `flota-tick`, and do not pass `aroundSend`. */
  recur(name: string, options: RecurOptions): Recurring<Sent> {
    const { client, codec } = this;
    const handle = checked(() => client.native.recurring(this.handle, expectString(name, 'the name'), encodeOptions(options)));
    return {
      run(build): Runner {
        if (build !== undefined) expectFunction(build, 'the argument of run');
        return new Runner(client, () => client.native.schedule(handle), {
          start: (_, tickMs: number) => build?.(new Date(tickMs)),
          encode: (data) => codec.encodeReturned(data),
        });
      },
    };
  }
}

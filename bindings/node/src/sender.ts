// Sending, for topics and channels.

import { Writable } from 'node:stream';

import type { Client } from './client';
import type { Codec } from './codec';
import { BulkError, type Failure, FlotaError, invalid, toError } from './errors';
import { type Event, Kind } from './events';
import { noteRefusal, waitingStreams } from './exit';
import type { Stored } from './message';
import { type Body, checked, type Destination, type Token } from './native';
import { describe, encodeOptions } from './options';

/** The options of all messages, or a function that returns those of each. */
export type EachOptions<T, Options> = Options | ((data: T) => Options | undefined);

/** A stream asks its source to wait while this many messages or bytes are unconfirmed. */
const STREAM_MESSAGES = 512;
const STREAM_BYTES = 16 << 20;

export class Sender<T, Options extends object> {
  readonly #client: Client;
  readonly #to: Destination;
  readonly #codec: Codec<unknown>;

  constructor(client: Client, to: Destination, codec: Codec<unknown>) {
    this.#client = client;
    this.#to = to;
    this.#codec = codec;
  }

  async send(data: T, options: Options | undefined): Promise<Stored> {
    const { native } = this.#client;
    const { value } = await this.#start(() => native.send(this.#to, this.#codec.encode(data), encodeOptions(options) || undefined));
    if (typeof value !== 'string') throw toError(value as Failure, 'send');
    return { id: value };
  }

  async sendAll(items: Iterable<T>, options: EachOptions<T, Options> | undefined): Promise<Stored[]> {
    const { kind, value } = await this.#start(() => this.#client.native.sendAll(this.#to, ...this.#encodeAll(items, options)));
    if (kind === Kind.Rejected) throw toError(value as Failure, 'send');
    const results = (value as (string | Failure)[]).map((it) => (typeof it === 'string' ? { id: it } : toError(it, 'send')));
    const failure = results.find((result) => result instanceof FlotaError);
    if (failure !== undefined) throw new BulkError(failure, results);
    return results as Stored[];
  }

  writable(options: EachOptions<T, Options> | undefined): Writable {
    let [messages, bytes] = [0, 0];
    let onConfirmed: (() => void) | undefined;
    const when = (isMet: () => boolean, done: () => void): void => {
      onConfirmed = isMet() ? undefined : () => when(isMet, done);
      if (onConfirmed !== undefined) return void waitingStreams.add(stream);
      waitingStreams.delete(stream);
      done();
    };
    const write = async (data: T, done: () => void): Promise<void> => {
      let size = 0;
      const outcome = this.#start(() => {
        const body = this.#codec.encode(data);
        size = body.length;
        const json = typeof options === 'function' ? encodeOptions(options(data)) : encodeShared(options);
        return this.#client.native.send(this.#to, body, json);
      });
      [messages, bytes] = [messages + 1, bytes + size];
      when(() => messages < STREAM_MESSAGES && bytes < STREAM_BYTES, done);
      const { kind, value } = await outcome;
      if (kind === Kind.Rejected) return void stream.destroy(toError(value as Failure, 'send'));
      [messages, bytes] = [messages - 1, bytes - size];
      if (!stream.destroyed) onConfirmed?.();
    };
    const stream = new Writable({
      objectMode: true,
      write: (data: T, _, done) => void write(data, done).catch(done),
      final: (done) => when(() => messages === 0, done),
      destroy(error, done) {
        waitingStreams.delete(this);
        done(error);
      },
    });
    return stream;
  }

  #start(request: () => Token): Promise<Event> {
    try {
      return this.#client.outcome(checked(request, 'send'));
    } catch (error) {
      noteRefusal(error);
      throw error;
    }
  }

  #encodeAll(items: Iterable<T>, options: EachOptions<T, Options> | undefined): [Body[], string[]] {
    // A string or a Buffer would become a message for each character or byte.
    if (typeof items !== 'object' || ArrayBuffer.isView(items) || typeof items?.[Symbol.iterator] !== 'function') {
      throw invalid(`the messages must be an array or another synchronous iterable, not ${describe(items)}`);
    }
    const json = typeof options === 'function' ? [] : [encodeShared(options)];
    const bodies = Array.from(items, (data) => {
      if (typeof options === 'function') json.push(encodeOptions(options(data)));
      const body = this.#codec.encode(data);
      // A generator may reuse its buffer.
      return typeof body === 'string' || Array.isArray(items) ? body : Buffer.from(body);
    });
    return [bodies, json];
  }
}

function encodeShared(options: { id?: unknown; unique?: unknown } | undefined): string {
  if (options?.id !== undefined || options?.unique !== undefined) {
    throw invalid('one id or unique name would make all messages duplicates; pass a function that returns the options of each');
  }
  return encodeOptions(options);
}

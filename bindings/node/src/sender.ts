// Sending, for topics and channels.

import { AsyncResource } from 'node:async_hooks';
import { Writable } from 'node:stream';

import type { Client } from './client';
import type { Codec } from './codec';
import { BulkError, type Failure, FlotaError, invalid, toError } from './errors';
import { type Event, Kind } from './events';
import { noteRefusal, waitingStreams } from './exit';
import type { MessageOptions, Stored } from './message';
import { type Body, checked, type Destination } from './native';
import { describe, encodeOptions, isRecord } from './options';
import { type Address, type Copied, copyOptions } from './outbound';

/** The options of all messages, or a function that returns those of each. */
export type EachOptions<T, Options> = Options | ((data: T) => Options | undefined);

/** A stream asks its source to wait while this many messages or bytes are unconfirmed. */
const STREAM_MESSAGES = 512;
const STREAM_BYTES = 16 << 20;

export class Sender<T, Options extends MessageOptions> {
  readonly #client: Client;
  readonly #to: Destination;
  readonly #codec: Codec<unknown>;
  /** Set if the sends pass middleware. */
  readonly #address: Address | undefined;

  constructor(client: Client, to: Destination, codec: Codec<unknown>, address?: Address) {
    this.#client = client;
    this.#to = to;
    this.#codec = codec;
    this.#address = client.hooks.aroundSend.length > 0 ? address : undefined;
  }

  async send(data: T, options: Options | undefined): Promise<Stored> {
    const body = refusable(() => this.#codec.encode(data));
    return this.#address === undefined ? toStored(await this.#start(body, options)) : await this.#wrap(this.#address, body, options);
  }

  async sendAll(items: Iterable<T>, options: EachOptions<T, Options> | undefined): Promise<Stored[]> {
    if (this.#address === undefined) return await this.#sendAll(() => this.#encodeAll(items, options, encodeOptions));
    const [bodies, each] = refusable(() => this.#encodeAll(items, options, copyOptions));
    const isShared = typeof options !== 'function';
    return await this.#client.outbound.send(this.#address, isShared ? each[0]!.headers : {}, (headers) => {
      const encode = (own: Copied): string => encodeOptions({ ...own, headers: isShared ? headers : { ...headers, ...own.headers } });
      return this.#sendAll(() => [bodies, each.map(encode)]);
    });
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
      const body = refusable(() => this.#codec.encode(data));
      const own = refusable(() => (typeof options === 'function' ? options(data) : expectShareable(options)));
      const sent = this.#address === undefined ? this.#start(body, own).then(toStored) : this.#wrap(this.#address, body, own);
      const size = body.length;
      [messages, bytes] = [messages + 1, bytes + size];
      when(() => messages < STREAM_MESSAGES && bytes < STREAM_BYTES, done);
      try {
        await sent;
      } catch (error) {
        return void stream.destroy(error as Error);
      }
      [messages, bytes] = [messages - 1, bytes - size];
      if (!stream.destroyed) onConfirmed?.();
    };
    // A buffered message would otherwise pass the middleware in the context of whoever has written an earlier one.
    const writeInContext = this.#address === undefined ? write : AsyncResource.bind(write);
    const stream = new Writable({
      objectMode: true,
      write: (data: T, _, done) => void writeInContext(data, done).catch(done),
      final: (done) => when(() => messages === 0, done),
      destroy(error, done) {
        waitingStreams.delete(this);
        done(error);
      },
    });
    return stream;
  }

  #wrap(address: Address, body: Body, options: Options | undefined): Promise<Stored> {
    // The caller may reuse its buffer and its options while a hook waits.
    const [kept, own] = [typeof body === 'string' ? body : Buffer.from(body), refusable(() => copyOptions(options))];
    return this.#client.outbound.send(address, own.headers, async (headers) => {
      // Encoding empty options would cost more than the rest of the middleware.
      const isPlain = options === undefined && isRecord(headers) && Object.keys(headers).length === 0;
      return toStored(await this.#start(kept, isPlain ? undefined : { ...own, headers }));
    });
  }

  #start(body: Body, options: MessageOptions | undefined): Promise<Event> {
    return this.#client.outcome(refusable(() => this.#client.native.send(this.#to, body, encodeOptions(options) || undefined)));
  }

  async #sendAll(encode: () => [Body[], string[]]): Promise<Stored[]> {
    const { kind, value } = await this.#client.outcome(refusable(() => this.#client.native.sendAll(this.#to, ...encode())));
    if (kind === Kind.Rejected) throw toError(value as Failure, 'send');
    const results = (value as (string | Failure)[]).map((it) => (typeof it === 'string' ? { id: it } : toError(it, 'send')));
    const failure = results.find((result) => result instanceof FlotaError);
    if (failure !== undefined) throw new BulkError(failure, results);
    return results as Stored[];
  }

  #encodeAll<Read>(
    items: Iterable<T>, options: EachOptions<T, Options> | undefined, read: (options: Options | undefined) => Read,
  ): [Body[], Read[]] {
    // A string or a Buffer would become a message for each character or byte.
    if (typeof items !== 'object' || ArrayBuffer.isView(items) || typeof items?.[Symbol.iterator] !== 'function') {
      throw invalid(`the messages must be an array or another synchronous iterable, not ${describe(items)}`);
    }
    const each = typeof options === 'function' ? [] : [read(expectShareable(options))];
    // A generator may reuse its buffer, and so may the caller while a hook waits.
    const mayChange = !Array.isArray(items) || this.#address !== undefined;
    const bodies = Array.from(items, (data) => {
      if (typeof options === 'function') each.push(read(options(data)));
      const body = this.#codec.encode(data);
      return typeof body !== 'string' && mayChange ? Buffer.from(body) : body;
    });
    return [bodies, each];
  }
}

/** Takes a step before the bridge's thread has the send. An exit reports its failure, if the caller cannot have seen that. */
function refusable<T>(step: () => T): T {
  try {
    return checked(step, 'send');
  } catch (error) {
    noteRefusal(error);
    throw error;
  }
}

function toStored({ value }: Event): Stored {
  if (typeof value !== 'string') throw toError(value as Failure, 'send');
  return { id: value };
}

function expectShareable<Options extends object>(options: (Options & { id?: unknown; unique?: unknown }) | undefined): Options | undefined {
  if (options?.id !== undefined || options?.unique !== undefined) {
    throw invalid('one id or unique name would make all messages duplicates; pass a function that returns the options of each');
  }
  return options;
}

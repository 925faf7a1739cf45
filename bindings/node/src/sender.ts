// Sending, for topics and channels.

import { Writable } from 'node:stream';

import type { Client } from './client';
import type { Codec } from './codec';
import { BulkError, type Failure, FlotaError, invalid, toError } from './errors';
import type { Stored } from './message';
import { checked, type Destination } from './native';
import { describe, encodeOptions } from './options';

/** The options of all messages, or a function that returns those of each. */
export type EachOptions<T, Options> = Options | ((data: T) => Options | undefined);

const SEND = { purpose: 'send' } as const;
/** The messages that a stream buffers before it asks its source to wait. */
const HIGH_WATER_MARK = 512;

export class Sender<T, Options extends object> {
  readonly #client: Client;
  readonly #to: Destination;
  readonly #codec: Codec<T>;

  constructor(client: Client, to: Destination, codec: Codec<T>) {
    this.#client = client;
    this.#to = to;
    this.#codec = codec;
  }

  async send(data: T, options: Options | undefined): Promise<Stored> {
    const body = this.#codec.encode(data);
    const json = encodeOptions(options) || undefined;
    // `request` would cost a further promise for each message.
    const { value } = await this.#client.outcome(checked(() => this.#client.native.send(this.#to, body, json), 'send'), 'send');
    if (typeof value !== 'string') throw toError(value as Failure, 'send');
    return { id: value };
  }

  async sendAll(items: Iterable<T>, options: EachOptions<T, Options> | undefined): Promise<Stored[]> {
    // A string or a Buffer would become a message for each character or byte.
    if (typeof items !== 'object' || ArrayBuffer.isView(items) || typeof items?.[Symbol.iterator] !== 'function') {
      throw invalid(`the messages must be an array or another synchronous iterable, not ${describe(items)}`);
    }
    const json = typeof options === 'function' ? [] : [encodeShared(options)];
    const bodies = Array.from(items, (data) => {
      if (typeof options === 'function') json.push(encodeOptions(options(data)));
      return this.#codec.encode(data);
    });
    const { value } = await this.#client.request<(string | Failure)[]>((native) => native.sendAll(this.#to, bodies, json), SEND);
    const results = value.map((result) => (typeof result === 'string' ? { id: result } : toError(result, 'send')));
    const failure = results.find((result) => result instanceof FlotaError);
    if (failure !== undefined) throw new BulkError(failure, results);
    return results as Stored[];
  }

  writable(options: EachOptions<T, Options> | undefined): Writable {
    return new Writable({
      objectMode: true,
      highWaterMark: HIGH_WATER_MARK,
      writev: (chunks, done) => void this.sendAll(chunks.map(({ chunk }) => chunk as T), options).then(() => done(), done),
    });
  }
}

function encodeShared(options: { id?: unknown; unique?: unknown } | undefined): string {
  if (options?.id !== undefined || options?.unique !== undefined) {
    throw invalid('one id or unique name would make all messages duplicates; pass a function that returns the options of each');
  }
  return encodeOptions(options);
}

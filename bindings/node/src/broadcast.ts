// Broadcast channels and their listeners.

import type { Client } from './client';
import type { BodyOptions, Codec } from './codec';
import type { Event } from './events';
import { type HeaderPairs, Message, type MessageOptions, type Stored } from './message';
import { addon, type Destination, type NativeListener } from './native';
import { encodeOptions, type Optional, signalOf } from './options';
import { type EachOptions, Sender } from './sender';
import { explain } from './verdicts';

export type BroadcastOptions<T> = BodyOptions<T> & Optional<{
  /** The messages that each broker keeps for slow or disconnected listeners, at least 100. Default: 100,000. */
  keep: number;
  /** The messages that a listener buffers. Default: 1,024. */
  buffer: number;
  /** Whether a full buffer leaves further messages on the brokers (the default), or drops its oldest. */
  overflow: 'block' | 'drop-oldest';
}>;

type Details = [id: string, key: string | null, headers: HeaderPairs];

/** A channel on which every listener receives every message. It has no retries and no dead letters. */
export class Broadcast<T = unknown> {
  readonly name: string;
  readonly #client: Client;
  readonly #handle: Destination;
  readonly #codec: Codec<T>;
  readonly #sender: Sender<T, MessageOptions>;

  /** @internal */
  constructor(client: Client, name: string, handle: Destination, codec: Codec<T>) {
    this.name = name;
    this.#client = client;
    this.#handle = handle;
    this.#codec = codec;
    this.#sender = new Sender(client, handle, codec);
  }

  /** Resolves once a broker has stored the message. It fails like `topic.send`. */
  publish(data: T, options?: MessageOptions): Promise<Stored> {
    return this.#sender.send(data, options);
  }

  /** Publishes many messages, like `topic.sendAll`. */
  publishAll(items: Iterable<T>, options?: EachOptions<T, MessageOptions>): Promise<Stored[]> {
    return this.#sender.sendAll(items, options);
  }

  /** Returns a listener for the messages that are published from now on. The `signal` closes it. */
  async subscribe(options?: Optional<{ signal: AbortSignal }>): Promise<Listener<T>> {
    const [json, signal, subscription] = [encodeOptions(options, 'signal'), signalOf(options), new addon.Listener()];
    const listener = new Listener(this.#client, subscription, this.name, this.#codec, signal);
    try {
      await this.#client.request((native) => native.subscribe(this.#handle, subscription, json), { signal });
    } catch (error) {
      listener.close();
      throw error;
    }
    return listener;
  }
}

/** A message from a channel. */
export class Published<T = unknown> extends Message<T> {
  readonly id: string;
  readonly key: string | undefined;
  readonly channel: string;

  /** @internal */
  constructor(channel: string, [id, key, headers]: Details, data: T) {
    super(data, headers);
    this.id = id;
    this.key = key ?? undefined;
    this.channel = channel;
  }
}

/** The messages of a channel, for `for await`. The loop ends when the listener or its fleet closes, and leaving it unsubscribes. */
export class Listener<T = unknown> implements AsyncIterableIterator<Published<T>> {
  readonly #native: NativeListener;
  readonly #messages: AsyncGenerator<Published<T>, undefined>;
  readonly #signal: AbortSignal | undefined;
  readonly #received: Event<Details>[] = [];
  #undecodable = 0;
  #isClosed = false;

  /** @internal */
  constructor(client: Client, native: NativeListener, channel: string, codec: Codec<T>, signal: AbortSignal | undefined) {
    this.#native = native;
    this.#messages = this.#read(client, channel, codec);
    this.#signal = signal;
    signal?.addEventListener('abort', this.close);
  }

  /** How many messages this listener is behind. */
  get lag(): number {
    return this.#native.counters()[0] + this.#received.length;
  }

  /** How often it may have missed messages that a broker has trimmed or lost. Rebuild a cache when this increases. */
  get gaps(): number {
    return this.#native.counters()[1];
  }

  /** The messages that it has skipped because of `drop-oldest`, or could not decode. */
  get dropped(): number {
    return this.#native.counters()[2] + this.#undecodable;
  }

  readonly close = (): void => {
    this.#isClosed = true;
    this.#signal?.removeEventListener('abort', this.close);
    this.#native.close();
  };

  next(): Promise<IteratorResult<Published<T>, undefined>> {
    return this.#messages.next();
  }

  return(): Promise<IteratorResult<Published<T>, undefined>> {
    this.close();
    return this.#messages.return(undefined);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async *#read(client: Client, channel: string, codec: Codec<T>): AsyncGenerator<Published<T>, undefined> {
    while (!this.#isClosed && !client.isClosed) {
      const event = this.#received.shift();
      if (event === undefined) {
        if (!(await client.request<boolean>((native) => native.read(this.#native), { items: this.#received })).value) break;
        continue;
      }
      try {
        yield new Published(channel, event.value, codec.decode(event.body));
      } catch (error) {
        this.#undecodable += 1;
        client.log.warn('body_unreadable', `skipped a message of the channel ${channel}: ${explain(error).reason}`);
      }
    }
    this.close();
  }
}

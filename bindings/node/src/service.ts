// Request and reply.

import type { Client } from './client';
import { type BodyOptions, Codec } from './codec';
import { Ambiguous, invalid } from './errors';
import type { Call } from './handlers';
import { type HeaderPairs, Message, type MessageOptions } from './message';
import { checked, type Handle } from './native';
import { type Duration, encodeOptions, expectFunction, expectString, type Optional, signalOf, type WaitOptions } from './options';
import { explain } from './verdicts';
import { Runner } from './worker';

/** The `format` applies to requests and replies, and `parse` to requests. */
export type ServiceOptions<T> = BodyOptions<T> & Optional<{
  /** How long a call waits for its reply. Default: 10 s. */
  timeout: Duration;
  /** Uses a reply list for each call, so that servers without Flota can reply. */
  compatible: boolean;
  /** Handlers that run at once. Default: 256. */
  concurrency: number;
  /** Requests that are fetched and not yet answered. By default, it adapts to the handlers' speed. */
  inFlight: number;
  /** Aborts `request.signal` after this time. Default: 25 s. */
  handlerTimeout: Duration;
  /** How long running handlers may continue after a stop. Default: 10 s. */
  grace: Duration;
}>;

export type CallOptions = WaitOptions & Omit<MessageOptions, 'key'>;

/** A request, as its server sees it. */
export class Request<T = unknown> extends Message<T> {
  readonly #call: Call;

  /** @internal */
  constructor(call: Call, headers: HeaderPairs, data: T) {
    super(data, headers);
    this.#call = call;
  }

  /** Aborts at the handler's timeout, and when the grace period of a stop ends. The caller cannot abort it. */
  get signal(): AbortSignal {
    return this.#call.signal;
  }
}

/** A named function that any number of processes serve. Each call reaches one of them. */
export class Service<T = unknown, Reply = unknown> {
  readonly name: string;
  readonly #client: Client;
  readonly #handle: Handle<'service'>;
  readonly #requests: Codec<T>;
  readonly #replies: Codec<Reply>;

  /** @internal */
  constructor(client: Client, name: string, options: ServiceOptions<T> | undefined) {
    this.name = expectString(name, 'the name of a service');
    this.#client = client;
    this.#handle = checked(() => client.native.service(name, encodeOptions(options, 'parse')));
    this.#requests = new Codec(options);
    this.#replies = new Codec({ format: options?.format });
  }

  /** Returns the reply. Rejects with `CallFailed`, `NotSent`, or `Ambiguous`, whose code is `no_answer` after the timeout. */
  async call(data: T, options?: CallOptions): Promise<Reply> {
    const [request, json, signal] = [this.#requests.encode(data), encodeOptions(options, 'signal'), signalOf(options)];
    const { body } = await this.#client.request((native) => native.call(this.#handle, request, json), { purpose: 'send', signal });
    try {
      return this.#replies.decode(body);
    } catch (error) {
      // With the `Reject` as its cause, this would dead-letter the job that has made the call.
      throw new Ambiguous('invalid_reply', `cannot decode the reply of ${this.name}: ${explain(error).reason}`);
    }
  }

  /** Starts to answer each request with what `handler` returns. If it throws, the caller gets the error's message. */
  serve(handler: (request: Request<T>) => Reply | PromiseLike<Reply>, ...rest: never[]): Runner {
    expectFunction(handler, 'the handler');
    if (rest.length > 0) throw invalid('serve takes only a handler; pass the options to service');
    return new Runner(this.#client, () => this.#client.native.serve(this.#handle), {
      start: (call, headers: HeaderPairs, body) => handler(new Request(call, headers, this.#requests.decode(body))),
      encode: (reply) => this.#replies.encodeReturned(reply),
      isReply: true,
    });
  }
}

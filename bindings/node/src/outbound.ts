// Passes sends through `aroundSend`, and keeps their order while a hook awaits something before it calls `next`.

import { invalid } from './errors';
import type { Log } from './log';
import type { Headers, MessageOptions, Stored } from './message';
import { aroundSend, type Hooks, type Outgoing } from './middleware';
import { addon } from './native';
import { describe, expectOptions, isRecord } from './options';

/** How long other work waits for a hook. The hook may itself be waiting for that work, such as a send to the same topic. */
export const PATIENCE_MS = 5000;

export type Address = Pick<Outgoing, 'topic' | 'task'>;
export type Copied = MessageOptions & { readonly headers: Outgoing['headers'] };

export class Outbound {
  readonly #hooks: Hooks['aroundSend'];
  readonly #log: Log;
  /** For each topic with held sends, a promise that they have all started or failed. */
  readonly #lines = new Map<string, Promise<unknown>>();
  #held = 0;

  constructor(hooks: Hooks['aroundSend'], log: Log) {
    this.#hooks = hooks;
    this.#log = log;
  }

  /** The number of sends that the bridge has not seen yet. */
  get held(): number {
    return this.#held;
  }

  started(): Promise<unknown> {
    return Promise.all(this.#lines.values());
  }

  /** Calls `start` with the headers that the hooks have left, after the earlier sends to the topic. */
  send<T extends Stored | Stored[]>(
    { topic, task }: Address, headers: Outgoing['headers'], start: (headers: Outgoing['headers']) => Promise<T>,
  ): Promise<T> {
    const message = { topic, task, headers };
    const earlier = this.#lines.get(topic);
    let hasStarted = false;
    let release: (() => void) | undefined = undefined;
    const result = aroundSend(this.#hooks, message, this.#log, () => {
      if (message.topic !== topic || message.task !== task) throw invalid('not sent: aroundSend may change only the headers');
      const final = isRecord(message.headers) ? { ...message.headers } : message.headers;
      const begin = (): Promise<T> => ((hasStarted = true), release?.(), start(final));
      return earlier === undefined ? begin() : earlier.then(begin);
    });
    if (hasStarted) return result;
    release = this.#hold(topic);
    return result.finally(release);
  }

  /** Makes later sends wait. Returns the function that ends this, which may be called again. */
  #hold(topic: string): () => void {
    let pass: () => void;
    const line = Promise.all([this.#lines.get(topic), new Promise<void>((resolve) => (pass = resolve))]).then(() => {
      if (this.#lines.get(topic) === line) this.#lines.delete(topic);
    });
    this.#lines.set(topic, line);
    this.#held += 1;
    let timer: NodeJS.Timeout | undefined = setTimeout(() => {
      this.#log.warn('middleware_slow', `aroundSend has held a send to ${topic} for ${PATIENCE_MS / 1000} s; later sends now overtake it`);
      pass();
    }, PATIENCE_MS);
    return () => {
      if (timer === undefined) return;
      clearTimeout(timer);
      timer = undefined;
      this.#held -= 1;
      pass();
    };
  }
}

/** Copies the options of a send. A valid `trace` becomes headers, so that hooks see it. The bridge refuses a wrong one. */
export function copyOptions(options: MessageOptions | undefined): Copied {
  if (options === undefined) return { headers: {} };
  const { headers = {}, trace = {} } = expectOptions(options);
  if (!isRecord(headers)) throw invalid(`the option headers must be an object of strings, not ${describe(headers)}`);
  const isValid = isRecord(trace) && definedEntries(trace).every(([name, value]) => {
    return typeof value === 'string' && (name !== 'traceparent' || addon.isTraceparent(value));
  });
  const entries = [...definedEntries(headers), ...(isValid ? definedEntries(trace) : [])];
  return { ...options, headers: Object.fromEntries(entries), trace: isValid ? undefined : trace };
}

function definedEntries(headers: Headers): [string, string | undefined][] {
  return Object.entries(headers).filter(([, value]) => value !== undefined);
}

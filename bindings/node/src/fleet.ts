// Connecting, health and closing.

import { Broadcast, type BroadcastOptions } from './broadcast';
import { Client } from './client';
import { Codec } from './codec';
import type { Credentials } from './credentials';
import { invalid } from './errors';
import { Pool } from './group';
import { type Diagnostic, Log, type Logger } from './log';
import { type Middleware, readHooks } from './middleware';
import { checked, type Destination } from './native';
import {
  type Duration, encodeOptions, expectFunction, expectString, isRecord, type Optional, signalOf, type WaitOptions,
} from './options';
import { Service, type ServiceOptions } from './service';
import { Tasks, type TasksOptions } from './tasks';
import { Stream, type StreamOptions, Topic, type TopicOptions } from './topic';

/** Paths of PEM files, which are read again when they change. */
export type TlsOptions = Optional<{
  /** The certificates to trust instead of the system's roots. */
  caFile: string;
  certFile: string;
  keyFile: string;
  keyPassphrase: string;
  /** The name to expect in every broker's certificate. */
  serverName: string;
}>;

/** Each option overrides its environment variable. Any of the first three replaces the variables of all three. */
export type ConnectOptions = Optional<{
  /** A fixed fleet, as `host:port` or `redis://` URLs (FLOTA_BROKERS). */
  brokers: string | readonly string[];
  /** Brokers to ask for a changing fleet (FLOTA_BOOTSTRAP). */
  bootstrap: string | readonly string[];
  /** Listens for UDP announcements, on `IP:PORT` or the default port (FLOTA_DISCOVER). It is on without the two above. */
  discover: boolean | string;
  /** The fleet name to accept, or `*` (REDIS_BROADCAST_NAME). */
  name: string;
  /** The networks that discovered brokers must be in (FLOTA_ALLOW). */
  allow: string | readonly string[];
  /** The keys that verify announcements (FLOTA_ANNOUNCE_KEY_FILE). */
  announceKeyFile: string;
  user: string;
  password: string;
  /**
   * A file that is read again when it changes (FLOTA_PASSWORD_FILE). In a folder, each broker has its own file: `HOST_PORT`,
   * or else `HOST`.
   */
  passwordFile: string;
  /**
   * Returns `{ user, password }` for a broker's `host:port`, or a promise of that within 15 s. It is called before the first
   * connection, every minute and after a refusal, but not for a URL with a login. It excludes `password` and `passwordFile`.
   */
  credentials: Credentials;
  /** A prefix for every key (FLOTA_NAMESPACE). */
  namespace: string;
  /** TLS for every broker (FLOTA_TLS and FLOTA_TLS_*). A `rediss://` URL always uses TLS. */
  tls: boolean | TlsOptions;
  /** This program's name, as operators see it in the names of connections and consumers. */
  service: string;
  /** How long a send waits for a broker. Default: 30 s. */
  wait: Duration;
  /**
   * Where keyed messages go while their key's broker is unavailable. With `'rehome'`, the default, the key moves to another
   * broker after `rehomeAfter`, which can reorder its messages. With `'strict'`, it never moves, and its sends fail after `wait`.
   * Strict placement excludes `bootstrap` and `discover`, and every producer must use it with the same addresses.
   */
  placement: 'rehome' | 'strict';
  /** How long a broker must be unavailable before its keys move, and available again before they move back. Default: 6 s. */
  rehomeAfter: Duration;
  /** The size of the largest body. Default: 16 MiB. */
  bodyBytes: number;
  /** The size of unfinished sends, plus 1 KiB each, at which further ones fail as `overloaded`. Default: 256 MiB. */
  pendingBytes: number;
  /** Whether a worker that fails many jobs in a row slows down, so that others get them. Default: true. */
  slowWhenFailing: boolean;
  /** By default, warnings and errors go to standard error. */
  logger: Logger;
  /** Wraps handlers and sends, and gets the outcomes of jobs. The first is outermost. */
  middleware: readonly Middleware[];
}>;

export interface Health {
  readonly status: 'healthy' | 'degraded' | 'not ready' | 'failed';
  /** The answer to a liveness probe: false if the process should be restarted. It never depends on a broker. */
  readonly isLive: boolean;
  /** The answer to a readiness probe: true if sends and all runners can use a broker. */
  readonly isReady: boolean;
  /** Why the client is not healthy, worst first. */
  readonly reasons: readonly Diagnostic[];
}

export interface CloseReport {
  /** The sends, handlers and acknowledgements that did not finish during the close. */
  readonly failed: number;
}

/** Returns a client without waiting for a broker. Create one for each process. Throws `InvalidInput` if a setting is wrong. */
export function connect(options?: ConnectOptions): Fleet;
export function connect(brokers: string | readonly string[] | undefined, options?: Omit<ConnectOptions, 'brokers'>): Fleet;
export function connect(first?: ConnectOptions | ConnectOptions['brokers'], second?: ConnectOptions): Fleet {
  if (second !== undefined && (!isRecord(second) || second.brokers !== undefined)) {
    throw invalid('the second argument of connect must be an object of options, without brokers');
  }
  const options = isRecord(first) && second === undefined ? first : { ...second, brokers: first };
  const variables = Object.entries(process.env).filter((entry): entry is [string, string] => typeof entry[1] === 'string');
  return new Fleet(options as ConnectOptions, Object.fromEntries(variables));
}

/** A client of a fleet of brokers. It reconnects by itself, and lets the process exit while nothing is pending. */
export class Fleet {
  readonly #client: Client;
  #closed: Promise<number> | undefined;

  /** @internal */
  constructor(options: ConnectOptions, env: Record<string, string>) {
    const { logger, middleware, credentials } = options;
    if (credentials !== undefined) expectFunction(credentials, 'the option credentials');
    const hooks = readHooks(middleware);
    // The bridge only needs to know which events to send.
    const flags = { middleware: hooks.onOutcome.length > 0, credentials: credentials && true };
    this.#client = new Client(encodeOptions({ ...options, ...flags }, 'logger'), env, new Log(logger), hooks, credentials);
  }

  /** Returns a set of named tasks, which is stored as the topic `name`. Declare all handlers of a set on one such object. */
  tasks(name: string, options?: TasksOptions): Tasks {
    return new Tasks(this.#client, name, options);
  }

  /** Returns a work queue, which is created on first use. A name has 1 to 100 characters from `A-Z a-z 0-9 . _ -`. */
  topic<T = unknown, Sent = T>(name: string, options?: TopicOptions<T>): Topic<T, Sent> {
    return new Topic(this.#client, name, this.#open('topic', name, options), new Codec(options));
  }

  /** Returns the stream that another program writes under this exact key, on every broker. */
  stream<T = unknown>(key: string, options?: StreamOptions<T>): Stream<T> {
    return new Stream(this.#client, key, this.#open('stream', key, options), new Codec(options));
  }

  broadcast<T = unknown>(name: string, options?: BroadcastOptions<T>): Broadcast<T> {
    return new Broadcast(this.#client, name, this.#open('channel', name, options), new Codec(options));
  }

  service<T = unknown, Reply = unknown>(name: string, options?: ServiceOptions<T>): Service<T, Reply> {
    return new Service(this.#client, name, options);
  }

  /** Returns slots that groups share in proportion to their `weight`. If `strict`, the highest weight always goes first. */
  pool(options: { readonly slots: number; readonly strict?: boolean | undefined }): Pool {
    return new Pool(checked(() => this.#client.native.pool(encodeOptions(options))));
  }

  /** Waits for a broker, and rejects with the causes after the `timeout`, 10 s by default. Sends and runners wait by themselves. */
  async ready(options?: WaitOptions): Promise<void> {
    await this.#client.request((native) => native.ready(encodeOptions(options, 'signal')), { signal: signalOf(options) });
  }

  /** Reports whether this client can send and consume, without a command to a broker. */
  async health(): Promise<Health> {
    if (this.#client.isClosed) {
      const reason = { level: 'warn', code: 'client_stopped', message: 'the client is closed' } as const;
      return { status: 'failed', isLive: false, isReady: false, reasons: [reason] };
    }
    const { value } = await this.#client.request<[Health['status'], boolean, boolean, Diagnostic[]]>((native) => native.health());
    const [status, isLive, isReady, reasons] = value;
    return { status, isLive, isReady, reasons };
  }

  /** Returns the metrics of all fleets of this process, in the text format of Prometheus. Counts lag by up to 0.5 s. */
  async metrics(): Promise<string> {
    return (await this.#client.request<string>((native) => native.metrics())).value;
  }

  /**
   * Stops all runners and listeners. It waits for running handlers, up to their timeouts, and then gives unfinished sends 10 s or
   * the longest `grace` of a runner. The option `grace` limits both; other workers then get the jobs that are still running.
   * Rejects with `Ambiguous` if a failed primary may have lost messages that it had confirmed.
   */
  async close(options?: Optional<{ grace: Duration }>): Promise<CloseReport> {
    const { outbound } = this.#client;
    if (outbound.held > 0) await outbound.started();
    return { failed: await (this.#closed ??= this.#client.close(encodeOptions(options))) };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #open(kind: 'topic' | 'stream' | 'channel', name: string, options: unknown): Destination {
    return checked(() => this.#client.native[kind](expectString(name, `the name of a ${kind}`), encodeOptions(options, 'parse')));
  }
}

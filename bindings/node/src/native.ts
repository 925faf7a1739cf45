// Loads the addon, and declares its types. The crate `flota-bridge` documents the methods.

import { existsSync } from 'node:fs';
import { join } from 'node:path';

import { type Failure, FlotaError, type Purpose, toError } from './errors';

export type Token = number;
export type Body = string | Uint8Array;
export interface Handle<Kind> { readonly kind: Kind }
export type Destination = Handle<'destination'>;

export interface NativeClient {
  takeWakeSocket(): number;
  flush(): void;
  take(space: Buffer, offset: number): number | Buffer;
  abort(request: Token): void;
  beginExit(): void;
  exit(): string | null;
  close(options: string): Token;
  ready(options: string): Token;
  health(): Token;
  metrics(): Token;
  logIn(request: Token, json: string): void;
  refuseLogin(request: Token, reason: string): void;
  topic(name: string, options: string): Destination;
  stream(key: string, options: string): Destination;
  channel(name: string, options: string): Destination;
  service(name: string, options: string): Handle<'service'>;
  pool(options: string): Handle<'pool'>;
  group(topic: Destination, name: string, options: string, pool: Handle<'pool'> | undefined): Handle<'group'>;
  recurring(topic: Destination, name: string, options: string): Handle<'recurring'>;
  tasks(name: string, options: string, pool: Handle<'pool'> | undefined): Handle<'tasks'>;
  task(tasks: Handle<'tasks'>, name: string, options: string): Handle<'task'>;
  taskSender(tasks: Handle<'tasks'>, name: string): Destination;
  send(to: Destination, body: Body, options: string | undefined): Token;
  sendAll(to: Destination, bodies: Body[], options: string[]): Token;
  call(service: Handle<'service'>, body: Body, options: string): Token;
  status(group: Handle<'group'>, id: string, waitOptions: string | undefined): Token;
  cancel(topic: Destination, id: string): Token;
  groupOf(tasks: Handle<'tasks'>): Handle<'group'>;
  counts(group: Handle<'group'>): Token;
  deadLetters(group: Handle<'group'>, options: string): Token;
  replay(group: Handle<'group'>, options: string): Token;
  setPaused(group: Handle<'group'>, isPaused: boolean): Token;
  taskStatus(tasks: Handle<'tasks'>, id: string, waitOptions: string | undefined): Token;
  taskCancel(tasks: Handle<'tasks'>, id: string): Token;
  taskResult(tasks: Handle<'tasks'>, id: string, options: string): Token;
  subscribe(channel: Destination, listener: NativeListener, options: string): Token;
  read(listener: NativeListener): Token;
  consume(group: Handle<'group'>): Token;
  runTasks(tasks: Handle<'tasks'>, declared: Handle<'task'>[]): Token;
  serve(service: Handle<'service'>): Token;
  schedule(recurring: Handle<'recurring'>): Token;
  stop(runners: Token[]): Token;
  begin(handler: Token): boolean;
  progress(handler: Token, percent: number): void;
  done(handler: Token, body: Body | undefined): void;
  retry(handler: Token, reason: string, afterMs: number | null): void;
  reject(handler: Token, reason: string): void;
  undecodable(handler: Token, reason: string): void;
  unreadable(handler: Token, reason: string): void;
  snooze(handler: Token, afterMs: number): void;
}

export interface NativeListener {
  counters(): [lag: number, gaps: number, dropped: number];
  close(): void;
}

export interface NativeBrokers {
  addresses(): string[];
  kill(index: number): void;
  restart(index: number, isEmpty: boolean): void;
  close(): void;
}

export interface NativeMetricsServer {
  onShutdown(): void;
  close(): void;
}

interface Addon {
  Client: new (options: string, env: Record<string, string>) => NativeClient;
  Listener: new () => NativeListener;
  Brokers: new (count: number) => NativeBrokers;
  MetricsServer: new (address: string) => NativeMetricsServer;
  delayMs(options: string): number | null;
  isTraceparent(text: string): boolean;
  uniqueId(name: string): string;
}

/** The names are literal, so that file tracers, such as that of Next.js, include the addon in a deployment. */
const PACKAGED: Record<string, () => string> = {
  'linux-x64': () => require.resolve('flota-linux-x64/flota.node'),
  'linux-x64-musl': () => require.resolve('flota-linux-x64-musl/flota.node'),
  'linux-arm64': () => require.resolve('flota-linux-arm64/flota.node'),
  'linux-arm64-musl': () => require.resolve('flota-linux-arm64-musl/flota.node'),
  'darwin-x64': () => require.resolve('flota-darwin-x64/flota.node'),
  'darwin-arm64': () => require.resolve('flota-darwin-arm64/flota.node'),
};

export const addon = load();

/** Calls the addon, and gives its exception a class. */
export function checked<T>(call: () => T, purpose: Purpose = 'other'): T {
  try {
    return call();
  } catch (error) {
    const { code, message } = Object(error) as { code?: unknown; message: string };
    if (code !== 'GenericFailure') throw error;
    throw toError(message.startsWith('["') ? (JSON.parse(message) as Failure) : ['internal', message, true], purpose);
  }
}

/**
 * A build or a tarball contains the addon. The package in a registry depends on a package that does.
 * Node cannot tell cheaply which C library it uses, but the addon for the other one fails to load.
 */
function load(): Addon {
  const platform = `${process.platform}-${process.arch}`;
  const candidates = Object.entries(PACKAGED).filter(([name]) => name === platform || name === `${platform}-musl`);
  const causes: string[] = [];
  for (const [name, packaged] of candidates) {
    const own = join(__dirname, '..', 'addons', `${name}.node`);
    try {
      // eslint-disable-next-line @typescript-eslint/no-require-imports -- an addon cannot be imported
      return require(existsSync(own) ? own : packaged()) as Addon;
    } catch (error) {
      if ((Object(error) as { code?: unknown }).code !== 'MODULE_NOT_FOUND') causes.push(`\n  ${String(error)}`);
    }
  }
  const remedy = candidates.length > 0
    ? `install flota on this system with its optional dependency ${candidates.map(([name]) => `flota-${name}`).join(' or ')}, `
      + 'or from a tarball for this system, and keep it out of your bundle'
    : 'use Linux or macOS, on x86-64 or Arm';
  throw new FlotaError('system', `flota has no usable native addon for ${platform}; ${remedy}${causes.join('')}`);
}

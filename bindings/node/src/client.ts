// The connection to the bridge: promises for its requests, and the life of its thread.

import { type Credentials, logIn } from './credentials';
import { type Failure, type Purpose, toError } from './errors';
import { type Event, Kind, NO_BODY, takeEvents } from './events';
import { openClients } from './exit';
import { Handlers } from './handlers';
import type { Diagnostic, Log } from './log';
import type { Hooks } from './middleware';
import { addon, checked, type NativeClient, type Token } from './native';
import { Outbound } from './outbound';
import { Observer, type OutcomeFields } from './outcomes';
import { listen } from './wake';

/** Each client has a thread, and connections to every broker. */
const MANY_CLIENTS = 32;
let hasWarnedOfMany = false;

interface Pending {
  readonly end: (event: Event) => void;
  readonly items: Event[] | undefined;
}

export interface RequestOptions {
  readonly purpose?: Purpose;
  readonly signal?: AbortSignal | undefined;
  /** Collects the events that precede the result. */
  readonly items?: Event[];
}

export class Client {
  readonly native: NativeClient;
  readonly handlers: Handlers;
  readonly outbound: Outbound;
  readonly #credentials: Credentials | undefined;
  readonly #observers: readonly Observer[];
  readonly #pending = new Map<Token, Pending>();
  /** Keeps the process alive while a request is pending. */
  readonly #wake;
  #isFlushDue = false;

  constructor(options: string, env: Record<string, string>, readonly log: Log, readonly hooks: Hooks, credentials?: Credentials) {
    this.#credentials = credentials;
    this.native = checked(() => new addon.Client(options, env));
    this.handlers = new Handlers(this.native, () => this.#flushSoon());
    this.outbound = new Outbound(hooks.aroundSend, log);
    this.#observers = hooks.onOutcome.map((hook) => new Observer(hook, log));
    this.#wake = listen(this.native, () => this.#receive());
    if (openClients.add(this).size >= MANY_CLIENTS && !hasWarnedOfMany) {
      hasWarnedOfMany = true;
      log.warn('many_clients', `this process has ${MANY_CLIENTS} open clients; call connect() once and share the fleet, or close each`);
    }
  }

  get isClosed(): boolean {
    return !openClients.has(this);
  }

  /** Starts a request at once, and returns its result. An error is created here, so that its stack has the caller. */
  async request<Value>(start: (native: NativeClient) => Token, options?: RequestOptions): Promise<Event<Value>> {
    const purpose = options?.purpose ?? 'other';
    const token = checked(() => start(this.native), purpose);
    const ended = this.outcome(token, options?.items);
    const event = await (options?.signal ? this.#abortable(token, ended, options.signal) : ended);
    if (event.kind === Kind.Rejected) throw toError(event.value as Failure, purpose);
    return event as Event<Value>;
  }

  /** Returns the event that ends a request, whether or not it has succeeded. */
  outcome(token: Token, items?: Event[]): Promise<Event> {
    if (this.#pending.size === 0) this.#wake.ref();
    this.#flushSoon();
    return new Promise((end) => this.#pending.set(token, { end, items }));
  }

  /** Returns the number of operations that did not finish. Throws at once if an option is wrong. */
  close(options: string): Promise<number> {
    const token = checked(() => this.native.close(options));
    return this.request<number>(() => token, { purpose: 'send' }).then(({ value }) => value).finally(async () => {
      this.#end().events.forEach((event) => this.#dispatch(event));
      for (const token of this.#pending.keys()) this.#abandon(token);
      this.handlers.abandon();
      await Promise.all(this.#observers.map((observer) => observer.finish()));
    });
  }

  /** Ends the client while the process exits. Returns a report if sends have failed. */
  exit(): string | null {
    const { events, losses } = this.#end();
    for (const event of events) if (event.kind === Kind.Log || event.kind === Kind.Outcomes) this.#dispatch(event);
    return losses;
  }

  async #abortable(token: Token, ended: Promise<Event>, signal: AbortSignal): Promise<Event> {
    const abort = (): void => this.#abandon(token);
    signal.addEventListener('abort', abort);
    const event = await ended;
    signal.removeEventListener('abort', abort);
    signal.throwIfAborted();
    return event;
  }

  #abandon(token: Token): void {
    this.native.abort(token);
    this.#dispatch({ kind: Kind.Rejected, token, value: ['closed', 'the client is closed', true], body: NO_BODY });
  }

  /** The promise callbacks that are ready run first, and share one wake-up of the thread. Fake timers would stop `nextTick`. */
  #flushSoon(): void {
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    void Promise.resolve().then(() => {
      this.#isFlushDue = false;
      this.native.flush();
    });
  }

  #receive(): void {
    for (const event of takeEvents(this.native)) this.#dispatch(event);
    this.handlers.startWaiting();
  }

  #dispatch(event: Event): void {
    switch (event.kind) {
      case Kind.Handle:
        return this.handlers.offer(event);
      case Kind.Interrupt:
        return this.handlers.interrupt(event);
      case Kind.Log:
        return this.log.report(event.value as Diagnostic);
      case Kind.Outcomes:
        return this.#observers.forEach((observer) => (event.value as OutcomeFields[]).forEach((it) => observer.report(it)));
      case Kind.Credentials:
        return void (this.isClosed || logIn(this.native, this.#credentials!, event));
      case Kind.Item:
        return void this.#pending.get(event.token)?.items?.push(event);
      default:
        this.#pending.get(event.token)?.end(event);
        if (this.#pending.delete(event.token) && this.#pending.size === 0) this.#wake.unref();
    }
  }

  /** Ends the thread. Returns its last events, and a report of the failed sends among them. */
  #end(): { events: Event[]; losses: string | null } {
    openClients.delete(this);
    const losses = this.native.exit();
    this.#wake.destroy();
    const batches = [];
    for (let batch; (batch = takeEvents(this.native)).length > 0; ) batches.push(batch);
    return { events: batches.flat(), losses };
  }
}

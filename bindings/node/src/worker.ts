// Starting and stopping consumers, servers and schedulers.

import { constants } from 'node:os';

import type { Client } from './client';
import { invalid } from './errors';
import type { Adapter } from './handlers';
import { addon, checked, type NativeMetricsServer, type Token } from './native';
import { describe, expectOptions, expectString, type Optional } from './options';

const SIGNALS = ['SIGINT', 'SIGTERM'] as const;
/** npm and similar launchers forward a Ctrl-C that the terminal has delivered too. Such a copy comes within this time. */
const REPEAT_MS = 1000;

type SignalOptions = Optional<{
  /** Serves `/metrics`, `/healthz` and `/readyz` on this `IP:PORT` until the runners have stopped, from a thread of its own. */
  metrics: string;
}>;

/** A running consumer, server or scheduler. It keeps the process alive until it stops. */
export class Runner {
  /** Resolves when the runner has stopped, or its fleet has closed. Rejects if the runner fails; a handler's error does not. */
  readonly finished: Promise<void>;
  readonly #client: Client;
  readonly #token: Token;

  /** @internal */
  constructor(client: Client, start: () => Token, adapter: Adapter) {
    this.#client = client;
    this.#token = checked(start);
    client.handlers.add(this.#token, adapter);
    this.finished = client.request(() => this.#token).then(() => undefined).finally(() => client.handlers.remove(this.#token));
  }

  /** Takes no more messages, and gives running handlers their `grace` period. Do not await it in one of them. */
  stop(): Promise<void> {
    return Runner.stopAll([this]);
  }

  /** @internal */
  static async stopAll(runners: readonly Runner[]): Promise<void> {
    const requests = [...new Set(runners.map((runner) => runner.#client))].map((client) => {
      const tokens = runners.filter((runner) => runner.#client === client).map((runner) => runner.#token);
      return client.request((native) => native.stop(tokens));
    });
    const ends = runners.map((runner) => runner.finished);
    // A request fails if its client has closed, which has ended its runners.
    await Promise.allSettled([...requests, ...ends]);
    await Promise.all(ends);
  }
}

/** Runners that stop together. Servers stop last, because the other handlers may call them. */
export class Worker {
  readonly #runners: readonly Runner[];

  constructor(...runners: Runner[]) {
    const wrong = runners.findIndex((runner) => !(runner instanceof Runner));
    if (wrong >= 0 || runners.length === 0) {
      throw invalid(`the arguments of Worker must be results of run or serve, not ${describe(runners[wrong])}`);
    }
    this.#runners = runners;
  }

  /** Like `runUntil`, for SIGTERM or Ctrl-C. A second signal ends the process without waiting for the handlers. */
  async runUntilSignal(options?: SignalOptions): Promise<void> {
    let server: NativeMetricsServer | undefined;
    try {
      server = serveMetrics(options);
    } catch (error) {
      await this.stop();
      throw error;
    }
    const controller = new AbortController();
    let firstAt: number | undefined;
    let isStopped = false;
    const listener = (signal: NodeJS.Signals): void => {
      firstAt ??= performance.now();
      if (!isStopped && performance.now() - firstAt > REPEAT_MS) process.exit(128 + constants.signals[signal]);
      server?.onShutdown();
      controller.abort();
    };
    const unlisten = (): void => SIGNALS.forEach((signal) => process.off(signal, listener));
    SIGNALS.forEach((signal) => process.on(signal, listener));
    try {
      await this.runUntil(controller.signal);
    } finally {
      isStopped = true;
      server?.close();
      if (firstAt === undefined) unlisten();
      else setTimeout(unlisten, REPEAT_MS).unref();
    }
  }

  /** Waits until `signal` aborts, a runner fails or all have ended. Then stops the others, and rejects with any failure. */
  async runUntil(signal: AbortSignal): Promise<void> {
    if (typeof signal?.aborted !== 'boolean') throw invalid(`the signal must be an AbortSignal, not ${describe(signal)}`);
    // The failure is reported below.
    const stop = (): void => void this.stop().catch(() => undefined);
    signal.addEventListener('abort', stop);
    try {
      if (!signal.aborted) await Promise.all(this.#runners.map((runner) => runner.finished));
    } finally {
      signal.removeEventListener('abort', stop);
      await this.stop();
    }
  }

  /** Stops all runners, each with its own `grace` period. The fleet stays open. */
  stop(): Promise<void> {
    return Runner.stopAll(this.#runners);
  }
}

function serveMetrics(options: SignalOptions | undefined): NativeMetricsServer | undefined {
  const { metrics, ...others } = expectOptions(options);
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) throw invalid(`unknown option ${JSON.stringify(unknown)}; the only option of runUntilSignal is metrics`);
  return metrics === undefined ? undefined : checked(() => new addon.MetricsServer(expectString(metrics, 'the option metrics')));
}

// `flota/testing`: a fleet with embedded brokers, which needs no Redis.

import { invalid } from './errors';
import { type CloseReport, type ConnectOptions, Fleet } from './fleet';
import { addon, checked, type NativeBrokers } from './native';
import { describe, type Duration, isRecord, type Optional } from './options';

export type TestFleetOptions = Omit<ConnectOptions, 'brokers' | 'bootstrap' | 'discover' | 'tls'> & Optional<{
  /** The number of brokers, from 1 to 64. Default: 1. */
  brokers: number;
}>;

/** Starts empty brokers on free loopback ports, and returns a client for them. It ignores the environment variables. */
export function testFleet(options: TestFleetOptions = {}): TestFleet {
  if (!isRecord(options)) throw invalid(`the options must be an object, not ${describe(options)}`);
  const brokers = checked(() => new addon.Brokers(expectInteger(options.brokers ?? 1, 'the option brokers', 1, 64)));
  try {
    return new TestFleet(brokers, options);
  } catch (error) {
    brokers.close();
    throw error;
  }
}

/** Topics outlive their fleet object, so the garbage collector must not stop its brokers. */
const running = new Set<NativeBrokers>();

/** A client that owns its brokers. They keep their data in memory, run in real time and have no replicas. */
class TestFleet extends Fleet {
  /** The brokers' addresses, for `connect`, FLOTA_BROKERS or the command. */
  readonly addresses: readonly string[];
  readonly #brokers: NativeBrokers;

  /** @internal */
  constructor(brokers: NativeBrokers, options: TestFleetOptions) {
    const addresses = brokers.addresses();
    super({ ...options, brokers: addresses }, {});
    this.addresses = addresses;
    this.#brokers = brokers;
    running.add(brokers);
  }

  /** Stops a broker as `kill -9` would. It keeps its address and its data for a restart. */
  killBroker(index: number): void {
    checked(() => this.#brokers.kill(this.#check(index)));
  }

  /** Restarts a killed broker with its data. */
  restartBroker(index: number): void {
    checked(() => this.#brokers.restart(this.#check(index), false));
  }

  /** Restarts a killed broker without its data. */
  restartBrokerEmpty(index: number): void {
    checked(() => this.#brokers.restart(this.#check(index), true));
  }

  /** Closes the client, and then stops the brokers. */
  override async close(options?: Optional<{ grace: Duration }>): Promise<CloseReport> {
    const report = await super.close(options);
    running.delete(this.#brokers);
    this.#brokers.close();
    return report;
  }

  #check(index: number): number {
    return expectInteger(index, 'the index of a broker', 0, this.addresses.length - 1);
  }
}

export type { TestFleet };

function expectInteger(value: number, what: string, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalid(`${what} must be a whole number from ${min} to ${max}, not ${describe(value)}`);
}

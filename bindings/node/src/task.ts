// One task: sending it, calling it directly, and following a sent one.

import type { Arguments, Parsed } from './arguments';
import type { Client } from './client';
import { Codec, decodeResult, toJson } from './codec';
import { invalid } from './errors';
import { noteRefusal } from './exit';
import { type JobStatus, toStatus } from './group';
import { Job, type JobCall, TASK_HEADER } from './job';
import type { Destination, Handle } from './native';
import { encodeOptions, expectString, signalOf, type WaitOptions } from './options';
import { Sender } from './sender';
import type { Cancellation, SendOptions } from './topic';
import { explain, Unreadable } from './verdicts';

export const GROUP = 'tasks';
const TEXT_BODIES = new Codec({ format: 'text' });

/** The arguments can be left out if none of them is required. */
type ArgsAnd<Args, Rest extends unknown[]> =
  Record<never, never> extends Args ? [args?: Args, ...rest: Rest] : [args: Args, ...rest: Rest];

/** A named function that workers run. `Args` is what a sender gives, and `Result` is what it gets back. */
export interface Task<Args = object, Result = unknown> {
  /**
   * Runs the handler in this process, once and without a broker, for a test. The arguments and the result pass through JSON and the
   * schema as if the task were sent. The job has an empty `id`, passes no middleware, and is never aborted.
   */
  (...call: ArgsAnd<Args, []>): Promise<Result>;
  readonly name: string;
  /**
   * Resolves once a broker has stored the task. Rejects with `NotSent` or `Ambiguous`, or with `InvalidInput` if the schema refuses
   * the JSON of the arguments or does not know one of their keys. A task with a `unique` name succeeds once while its result is kept.
   */
  readonly send: (...call: ArgsAnd<Args, [options?: SendOptions]>) => Promise<Sent<Result>>;
}

/** What the tasks of a set share. */
export interface Source {
  readonly client: Client;
  readonly name: string;
  readonly handle: Handle<'tasks'>;
}

export interface Declaration {
  readonly name: string;
  readonly args: Arguments;
  readonly handler: ((args: unknown, job: Job) => unknown) | undefined;
}

/** A task that a broker has stored. Another process can follow it by passing its `id` to the methods of the set. */
export class Sent<Result = unknown> {
  /** A UUID. Tasks with the same name and the same `unique` name have the same id. */
  readonly id: string;
  readonly #set: Source;

  /** @internal */
  constructor(set: Source, id: string) {
    this.id = expectString(id, 'the id');
    this.#set = set;
  }

  status(): Promise<JobStatus<Result>> {
    return this.lookUp();
  }

  /**
   * Waits for what the handler returns. Rejects with `CallFailed` if the task ends without success, with `Ambiguous` (`no_answer`)
   * after the `timeout`, 1 minute by default, and with the code `not_found` if the result could not be stored.
   */
  async result(options?: WaitOptions): Promise<Result> {
    const [{ client, handle }, json, signal] = [this.#set, encodeOptions(options, 'signal'), signalOf(options)];
    const { body } = await client.request((native) => native.taskResult(handle, this.id, json), { purpose: 'result', signal });
    return decodeResult(body) as Result;
  }

  /** Keeps the task from starting, or aborts its `job.signal` if it is running. */
  async cancel(): Promise<Cancellation> {
    const { client, handle } = this.#set;
    return (await client.request<Cancellation>((native) => native.taskCancel(handle, this.id))).value;
  }

  /** @internal */
  async lookUp(waitOptions?: string, signal?: AbortSignal): Promise<JobStatus<Result>> {
    const { client, handle } = this.#set;
    return toStatus(await client.request((native) => native.taskStatus(handle, this.id, waitOptions), { signal }));
  }
}

export function createTask(set: Source, to: Destination, declaration: Declaration): Task {
  const { name, args } = declaration;
  const sender = new Sender<string, SendOptions>(set.client, to, TEXT_BODIES, { topic: set.name, task: name });
  const send = async (given: unknown = {}, options?: SendOptions): Promise<Sent> => {
    let json: string;
    try {
      json = args.encode(given);
      const parsed = args.hasSchema && args.parse(json);
      // With a synchronous schema, the send starts within this call, so it keeps its order and a close waits for it.
      if (parsed instanceof Promise) await parsed;
    } catch (error) {
      const refusal = toInvalidInput(name, error);
      noteRefusal(refusal);
      throw refusal;
    }
    return new Sent(set, (await sender.send(json, options)).id);
  };
  const call = (given: unknown = {}): Promise<unknown> => callDirectly(set, declaration, given);
  return Object.assign(Object.defineProperty(call, 'name', { value: name }), { send });
}

/** Returns the JSON of what a handler has returned. */
export function encodeTaskResult(result: unknown): string {
  return result === undefined ? 'null' : toJson(result, 'return them as a string, for example in Base64');
}

async function callDirectly(set: Source, { name, args, handler }: Declaration, given: unknown): Promise<unknown> {
  if (handler === undefined) throw invalid(`the task "${name}" has no handler here; use its method send`);
  let parsed: Parsed;
  try {
    parsed = await args.parse(args.encode(given));
  } catch (error) {
    throw toInvalidInput(name, error);
  }
  const call: JobCall = { signal: new AbortController().signal, isSnoozed: false, progress() {}, snooze() {} };
  const job = new Job(call, set.name, GROUP, ['', null, [[TASK_HEADER, name]], 1, 0, null], parsed.value);
  return JSON.parse(encodeTaskResult(await handler(parsed.value, job)));
}

function toInvalidInput(name: string, error: unknown): unknown {
  return error instanceof Unreadable ? invalid(`invalid arguments for the task "${name}": ${explain(error).reason}`) : error;
}

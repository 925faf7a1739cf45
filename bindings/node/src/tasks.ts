// Sets of tasks: their declarations and their worker.

import { Administered } from './administration';
import { andThen, Arguments, type Schema } from './arguments';
import type { Client } from './client';
import { invalid } from './errors';
import { type GroupOptions, type JobStatus, Pool } from './group';
import { Job, type JobDetails } from './job';
import type { Json } from './json';
import type { MessageOptions } from './message';
import { aroundJob } from './middleware';
import { type Body, checked, type Handle } from './native';
import { type Duration, encodeOptions, expectFunction, expectString, type Optional, signalOf, type WaitOptions } from './options';
import { createTask, type Declaration, encodeTaskResult, GROUP, Sent, type Source, type Task } from './task';
import type { Cancellation, RecurOptions, TopicOptions } from './topic';
import { explain } from './verdicts';
import { Runner } from './worker';

/** A set's value is the default of its tasks. */
type AttemptOptions = Optional<{
  /** The attempts after which a task becomes a dead letter. Default: 20. */
  maxDeliveries: number;
  /** The delay of the first retry, which doubles up to `cap`. Default: 1 s and 1 hour. */
  retry: Optional<{ base: Duration; cap: Duration }>;
  /** Aborts `job.signal` after this time. Default: 10 minutes. */
  handlerTimeout: Duration;
}>;

type SetOptions = AttemptOptions & Optional<{
  /** Handlers that run at once, for all tasks together. Default: 8. */
  concurrency: number;
  /** Keeps the status and the result of each task for this time. Default: 1 hour. */
  track: Duration;
  /** Aborts `job.signal` this long after a stop. Default: the longest `handlerTimeout`. */
  grace: Duration;
}>;

export type TasksOptions = SetOptions
  & Omit<GroupOptions, keyof SetOptions | 'dedupe' | 'start'>
  & Pick<TopicOptions<unknown>, 'partitions' | 'replicas' | 'policy' | 'wait' | 'retention'>;

/** With `every` or `cron`, the workers of the set send the task on that schedule, without arguments. */
export type TaskOptions = AttemptOptions & Omit<RecurOptions, keyof MessageOptions> & Optional<{
  /** A Standard Schema. It checks the JSON of the arguments in the sender and in the worker, and the handler gets its output. */
  schema: Schema;
}>;

type Handler<Args, Result> = (args: Args, job: Job<Args>) => Result | PromiseLike<Result>;

type InputOf<S extends Schema> = S extends Schema<infer Input> ? Input : never;
type OutputOf<S extends Schema> = S extends Schema<unknown, infer Output> ? Output : never;

/** Makes tsc refuse a handler that expects something, such as a `Date`, that JSON does not deliver. */
type ExpectJson<Args> = [Json<Args>] extends [Args] ? unknown : { 'without a schema, the arguments arrive as': Json<Args> };

type TaskDetails = [...job: JobDetails, isLastAttempt: boolean, task: string];

interface Handled extends Declaration {
  readonly handler: NonNullable<Declaration['handler']>;
  readonly handle: Handle<'task'>;
}

/** A set of tasks, which share one topic and its group `tasks`. It consumes nothing until you call `run`. */
export class Tasks extends Administered {
  readonly name: string;
  readonly #set: Source;
  readonly #handled = new Map<string, Handled>();
  #hasRun = false;

  /** @internal */
  constructor(client: Client, name: string, options: TasksOptions | undefined) {
    expectString(name, 'the name of a set of tasks');
    const handle = checked(() => client.native.tasks(name, encodeOptions(options, 'pool'), Pool.handleOf(options?.pool)));
    super(client, checked(() => client.native.groupOf(handle)));
    this.name = name;
    this.#set = { client, name, handle };
  }

  /**
   * Declares a task. Its name has 1 to 100 characters from `A-Z a-z 0-9 . _ -`. The handler's return value is the task's result, a
   * `Reject` dead-letters the task, and other errors retry it. Throws `InvalidInput` for a second handler of one name, and for a handler
   * after `run`. A declaration without a handler only sends, and can be repeated at any time.
   */
  task<S extends Schema, Result = unknown>(
    name: string, options: Omit<TaskOptions, 'schema'> & { readonly schema: S }, handler?: Handler<OutputOf<S>, Result>,
  ): Task<InputOf<S>, Json<Result>>;
  /** Declares a task that this process only sends. Nothing checks its type arguments against the worker. */
  task<Args extends object = object, Result = unknown>(
    name: string, options?: TaskOptions & { readonly schema?: undefined },
  ): Task<Args, Json<Result>>;
  /** Declares a task without a schema. The handler's parameter gives the type of the arguments, which only tsc checks. */
  task<Args extends object = Record<string, unknown>, Result = unknown>(
    name: string, options: TaskOptions & { readonly schema?: undefined }, handler: Handler<Args, Result> & ExpectJson<Args>,
  ): Task<Args, Json<Result>>;
  task(name: string, options?: TaskOptions, handler?: Declaration['handler']): unknown {
    const { client: { native }, handle: set } = this.#set;
    const handle = checked(() => native.task(set, expectString(name, 'the name of a task'), encodeOptions(options, 'schema')));
    const args = new Arguments(options?.schema);
    const task = createTask(this.#set, checked(() => native.taskSender(set, name)), { name, args, handler });
    if (options?.every !== undefined || options?.cron !== undefined) expectSchedulable({ name, args, handler });
    if (handler !== undefined) this.#add({ name, args, handler, handle });
    return task;
  }

  /** Starts the handlers and the schedules of all declared tasks. Other tasks of the set are postponed for a worker that knows them. */
  run(...rest: never[]): Runner {
    if (rest.length > 0) throw invalid('run takes no arguments; pass the options to tasks, and each handler to task');
    const { client, handle: set } = this.#set;
    const hooks = client.hooks.aroundJob;
    const runner = new Runner(client, () => client.native.runTasks(set, Array.from(this.#handled.values(), (task) => task.handle)), {
      start: (call, details: TaskDetails, body) => {
        const { args, handler } = this.#handled.get(details[7])!;
        return andThen(args.parse(body), ({ value }) => {
          const job = new Job(call, this.name, GROUP, details, value);
          return hooks.length === 0 ? handler(value, job) : aroundJob(hooks, job, () => handler(value, job));
        });
      },
      encode: (result, details: TaskDetails) => this.#encode(details[7], result),
    });
    this.#hasRun = true;
    return runner;
  }

  /** Returns the status of the task with this id, whoever has sent it. */
  async status(id: string): Promise<JobStatus> {
    return await new Sent(this.#set, id).status();
  }

  /** Returns the status once it is final, or the last one after the `timeout`, 1 minute by default. Check its `state`. */
  async wait(id: string, options?: WaitOptions): Promise<JobStatus> {
    return await new Sent(this.#set, id).lookUp(encodeOptions(options, 'signal'), signalOf(options));
  }

  /** Keeps the task with this id from starting, or aborts its `job.signal` if it is running. */
  async cancel(id: string): Promise<Cancellation> {
    return await new Sent(this.#set, id).cancel();
  }

  #add(task: Handled): void {
    expectFunction(task.handler, 'the handler');
    if (this.#handled.has(task.name)) throw invalid(`the task "${task.name}" already has a handler; give each task its own name`);
    if (this.#hasRun) throw invalid(`the task "${task.name}" is declared too late; declare every handler of "${this.name}" before run`);
    this.#handled.set(task.name, task);
  }

  /** A result that cannot be encoded must not repeat a task that has succeeded. */
  #encode(name: string, result: unknown): Body | undefined {
    try {
      return encodeTaskResult(result);
    } catch (error) {
      const message = `the task "${name}" of ${this.name} is done without its result: ${explain(error).reason}`;
      this.#set.client.log.warn('result_not_stored', message);
      return undefined;
    }
  }
}

function expectSchedulable({ name, args, handler }: Declaration): void {
  if (handler === undefined) throw invalid(`the task "${name}" has a schedule but no handler; set the schedule where the handler is`);
  try {
    // An asynchronous schema answers too late. The worker then reports its refusal of each tick.
    Promise.resolve(args.parse('{}')).catch(() => undefined);
  } catch (error) {
    throw invalid(`the task "${name}" has a schedule, which sends no arguments, so give them defaults: ${explain(error).reason}`);
  }
}

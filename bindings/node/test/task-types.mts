// tasks.test.mjs compiles this file. Each @ts-expect-error fails the compilation if its line is accepted.

import type { Fleet, JobStatus, Sent, Task } from 'flota';
import * as v from 'valibot';
import { z } from 'zod';

type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function typeOf<Actual>(value: Actual): { is<Expected>(...proof: Equal<Actual, Expected> extends true ? [] : [never]): void };
declare function resultOf<Args, Result>(task: Task<Args, Result>): Result;
declare const fleet: Fleet;

export const tasks = fleet.tasks('shop', { concurrency: 8, maxDeliveries: 3, partitions: 2, fairByHeader: 'flota-task' });
// @ts-expect-error: a set has no such option.
fleet.tasks('shop', { dedupe: '1h' });

// With a schema, the sender gives its input, and the handler gets its output.

const schema = z.object({ order: z.string(), at: z.iso.datetime().transform((text) => new Date(text)), tries: z.number().default(1) });
export const charge = tasks.task('charge', { schema, maxDeliveries: 9 }, async (args, job) => {
  typeOf(args).is<{ order: string; at: Date; tries: number }>();
  typeOf(job.data.at).is<Date>();
  return { paidAt: args.at, attempt: job.attempt };
});
const sent = await charge.send({ order: 'a', at: '2031-05-01T00:00:00Z' }, { delay: '1h', unique: 'a' });
typeOf(sent).is<Sent<{ paidAt: string; attempt: number }>>();
typeOf(await sent.result({ timeout: '1s', signal: AbortSignal.abort() })).is<{ paidAt: string; attempt: number }>();
typeOf(await sent.status()).is<JobStatus<{ paidAt: string; attempt: number }>>();
typeOf(await charge({ order: 'a', at: '' })).is<{ paidAt: string; attempt: number }>();
// @ts-expect-error: an argument has the wrong type.
await charge.send({ order: 7, at: '' });
// @ts-expect-error: an argument is missing.
await charge.send({ order: 'a' });
// @ts-expect-error: an argument is unknown.
await charge.send({ order: 'a', at: '', amount: 1 });
// @ts-expect-error: all arguments are missing.
await charge.send();
// @ts-expect-error: a direct call is checked too.
await charge({ order: 7, at: '' });
// @ts-expect-error: the option of the send is misspelt.
await charge.send({ order: 'a', at: '' }, { dealy: 1 });
// @ts-expect-error: the option of the task is misspelt.
tasks.task('charge', { schema, maxDeliverys: 9 }, () => 1);
// @ts-expect-error: the handler disagrees with the schema.
tasks.task('charge', { schema }, (args: { order: number }) => args.order);
// @ts-expect-error: this is no schema.
tasks.task('charge', { schema: schema.parse }, () => 1);

const renaming = v.pipeAsync(v.objectAsync({ user_id: v.number() }), v.transform((input) => ({ userId: input.user_id })));
export const greet = tasks.task('greet', { schema: renaming }, ({ userId }) => userId);
typeOf(greet).is<Task<{ user_id: number }, number>>();

// Without a schema, the handler's parameter gives the type, which must survive JSON.

interface Mail { to: string; copies?: readonly string[]; size: [number, number]; meta: unknown; parent?: Mail }
export const mail = tasks.task('mail', {}, (args: Mail, job) => [args.to, job.id]);
typeOf(mail).is<Task<Mail, string[]>>();
// @ts-expect-error: an argument has the wrong type.
await mail.send({ to: 7, size: [1, 2], meta: 1 });
// @ts-expect-error: a Date arrives as a string.
tasks.task('remind', {}, (args: { at: Date }) => args.at);
// @ts-expect-error: so does a nested, optional one.
tasks.task('remind', {}, (args: { steps: { at?: Date }[] }) => args.steps);
// @ts-expect-error: type arguments make no difference.
tasks.task<{ at: Date }, number>('remind', {}, (args) => args.at.getTime());
// @ts-expect-error: a Map arrives empty.
tasks.task('remind', {}, (args: { prices: Map<string, number> }) => args.prices);
// @ts-expect-error: an object arrives without its methods.
tasks.task('remind', {}, (args: { order: { total(): number } }) => args.order);
// @ts-expect-error: JSON has no bigint.
tasks.task('remind', {}, (args: { cents: bigint }) => args.cents);
// @ts-expect-error: the arguments are an object.
tasks.task('remind', {}, (text: string) => text);
tasks.task('untyped', {}, ({ to }) => typeOf(to).is<unknown>());

export const report = tasks.task('report', { cron: '0 3 * * *', zone: 'Europe/Madrid' }, async () => {});
typeOf(await (await report.send()).result()).is<null>();

// Without a handler, the result is unknown unless it is stated.

typeOf(resultOf(tasks.task('refund', { schema }))).is<unknown>();
typeOf(resultOf(tasks.task<typeof schema, Date>('refund', { schema }))).is<string>();
typeOf(tasks.task<{ at: Date }, { at: Date }>('refund')).is<Task<{ at: Date }, { at: string }>>();
await tasks.task('mail', {}).send({} as Mail);
// @ts-expect-error: the schema still applies.
await tasks.task('refund', { schema }).send({ order: 7, at: '' });

// A result has the type of its JSON.

declare function returning<T>(): () => Promise<T>;
declare class Invoice { total: number; due?: Date; pay(): void }
interface Tree { at: Date; children: Tree[] }
type Nested = string | Date | Nested[] | { [key: string]: Nested };
typeOf(resultOf(tasks.task('a', {}, returning<Date | undefined>()))).is<string | null>();
typeOf(resultOf(tasks.task('b', {}, returning<[Date, undefined, 'x']>()))).is<[string, null, 'x']>();
typeOf(resultOf(tasks.task('c', {}, returning<Invoice[]>()))).is<{ total: number; due?: string }[]>();
typeOf(resultOf(tasks.task('d', {}, returning<Record<string, URL>>()))).is<{ [key: string]: string }>();
typeOf(resultOf(tasks.task('e', {}, returning<{ ids: Set<number> }>())).ids).is<Record<never, never>>();
export const tree = tasks.task('tree', {}, returning<Tree>());
typeOf(resultOf(tree).children[0]!.at).is<string>();
export const nested = tasks.task('nested', {}, returning<Nested>());

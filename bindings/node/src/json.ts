// The types of values that have passed through JSON.

type JsonValue = string | number | boolean | null | readonly JsonValue[] | { readonly [key: string]: JsonValue };

/** An object loses a property of these types. Anywhere else, such a value becomes `null`. */
type Omitted = undefined | void | symbol | ((...args: never[]) => unknown);

/** These have no enumerable contents. */
type Opaque = ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | RegExp | ArrayBuffer | PromiseLike<unknown>;

/** What arrives when a `T` is sent as JSON. For example, a `Date` becomes a string, and an object loses its methods. */
export type Json<T> =
  unknown extends T ? T
  : T extends JsonValue ? T
  : T extends { toJSON(): infer Replacement } ? Json<Replacement>
  : T extends Omitted ? null
  : T extends bigint ? unknown
  : T extends Opaque ? Record<never, never>
  : T extends readonly (infer Item)[] ? (Item[] extends T ? Json<Item>[] : { [Index in keyof T]: Json<T[Index]> })
  : { [Key in keyof T as KeptKey<Key, T[Key]>]: JsonProperty<Required<T>[Key]> };

type KeptKey<Key, Value> = Key extends symbol ? never : unknown extends Value ? Key : [Value] extends [Omitted] ? never : Key;

type JsonProperty<Value> = unknown extends Value ? Value : Value extends Omitted ? undefined : Json<Value>;

// Converts the arguments of a task, and checks them with its schema.

import { Codec, toJson } from './codec';
import { invalid } from './errors';
import { describe, isRecord } from './options';
import { explain, Unreadable } from './verdicts';

/** The part of a [Standard Schema](https://standardschema.dev) that Flota uses. Zod, Valibot and ArkType implement it. */
export interface Schema<Input = unknown, Output = unknown> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validation<Output> | PromiseLike<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<Output> = { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: unknown })[] | undefined;
}

/** The handler's first argument. */
export interface Parsed {
  readonly value: unknown;
}

const MAX_ISSUES = 5;
const DROPPED = 'unknown key, which the schema would drop';
const JSON_BODIES = new Codec<object>(undefined);

export class Arguments {
  readonly #schema: Schema['~standard'] | undefined;

  constructor(schema: Schema | undefined) {
    this.#schema = schema?.['~standard'];
    if (schema !== undefined && typeof this.#schema?.validate !== 'function') {
      throw invalid(`the option schema must be a Standard Schema, such as z.object({ ... }), not ${describe(schema)}`);
    }
  }

  get hasSchema(): boolean {
    return this.#schema !== undefined;
  }

  encode(args: unknown): string {
    const json = isRecord(args) ? toJson(args) : '';
    if (!json.startsWith('{')) throw invalid(`the arguments of a task must be an object, not ${describe(args)}`);
    return json;
  }

  /** Returns what the handler gets, or fails with `Unreadable`. It returns a promise only if the schema does. */
  parse(body: Buffer | string): Parsed | Promise<Parsed> {
    const input = decode(body);
    if (this.#schema === undefined) return { value: input };
    // A schema may delete keys from its input.
    const keys = Object.keys(input);
    return andThen(this.#validate(input), (result) => {
      if (result.issues) throw new Unreadable(summarize(result.issues));
      const missing = keys.filter((key) => !Object.hasOwn(Object(result.value) as object, key));
      return missing.length === 0 ? result : andThen(this.#expectRead(missing, decode(body)), () => result);
    });
  }

  /**
   * A key that the output lacks may have been renamed or merged, so it is known if the schema asks for it by name. This takes a second
   * validation, because the first must not pass the proxy on to the handler.
   */
  #expectRead(keys: string[], input: object): void | Promise<void> {
    const unread = new Set<PropertyKey>(keys);
    // A schema that lists the keys to copy them also reads those that it then drops.
    let hasListed = false;
    const note = (key: PropertyKey): unknown => hasListed || unread.delete(key);
    const observed = new Proxy(input, {
      get: (target, key): unknown => (note(key), Reflect.get(target, key)),
      has: (target, key) => (note(key), Reflect.has(target, key)),
      ownKeys: (target) => ((hasListed = true), Reflect.ownKeys(target)),
    });
    return andThen(this.#validate(observed), () => {
      if (unread.size > 0) throw new Unreadable(summarize([...unread].map((key) => ({ path: [key], message: DROPPED }))));
    });
  }

  /** A conversion such as `new URL(text)` reports a wrong value by throwing. */
  #validate(input: object): Validation<unknown> | Promise<Validation<unknown>> {
    const failure = (error: unknown): Validation<unknown> => ({ issues: [{ message: explain(error).reason }] });
    try {
      const result = this.#schema!.validate(input);
      return 'then' in result ? Promise.resolve(result).catch(failure) : result;
    } catch (error) {
      return failure(error);
    }
  }
}

/** Unlike `await`, continues at once if there is no promise. */
export function andThen<T, U>(value: T | Promise<T>, next: (value: T) => U | Promise<U>): U | Promise<U> {
  return value instanceof Promise ? value.then(next) : next(value);
}

function decode(body: Buffer | string): object {
  try {
    return typeof body === 'string' ? (JSON.parse(body) as object) : JSON_BODIES.decode(body);
  } catch (error) {
    throw new Unreadable(explain(error).reason);
  }
}

function summarize(issues: readonly Issue[]): string {
  const lines = issues.slice(0, MAX_ISSUES).map(({ message, path }) => {
    const keys = Array.from(path ?? [], (step) => String(typeof step === 'object' ? step.key : step));
    return keys.length === 0 ? message : `${keys.join('.')}: ${message}`;
  });
  if (issues.length > MAX_ISSUES) lines.push(`and ${issues.length - MAX_ISSUES} more`);
  return lines.join('; ');
}

// Converts between values and bodies.

import { isUtf8 } from 'node:buffer';
import { types } from 'node:util';

import { invalid, InvalidInput } from './errors';
import type { Body } from './native';
import { describe, expectFunction, expectString, type Optional } from './options';
import { Reject } from './verdicts';

export type BodyOptions<T> = Optional<{
  /** The bodies are JSON (the default), strings in UTF-8, or Buffers. */
  format: 'json' | 'text' | 'bytes';
  /** Validates each received body synchronously, and returns its `data`. If it throws, a job becomes a dead letter. */
  parse: (value: unknown) => T;
}>;

export class Codec<T> {
  readonly #format: 'json' | 'text' | 'bytes';
  readonly #parse: ((value: unknown) => T) | undefined;

  constructor(options: BodyOptions<T> | undefined) {
    this.#format = options?.format ?? 'json';
    this.#parse = options?.parse;
    if (this.#parse !== undefined) expectFunction(this.#parse, 'the option parse');
    if (types.isAsyncFunction(this.#parse)) throw invalid('the option parse must not be an async function');
  }

  encode(data: unknown): Body {
    if (this.#format === 'json') return toJson(data);
    if (this.#format === 'text') return expectString(data, "a body with the format 'text'");
    if (types.isUint8Array(data)) return data;
    throw invalid(`a body with the format 'bytes' must be a Buffer or a Uint8Array, not ${describe(data)}`);
  }

  /** Like `encode`, for what a function returns, which may be nothing. */
  encodeReturned(data: unknown): Body {
    if (data !== undefined) return this.encode(data);
    return this.#format === 'json' ? 'null' : '';
  }

  /** Throws a `Reject` if the body is not what the options expect. */
  decode(body: Buffer): T {
    let value: unknown;
    if (this.#format === 'bytes') {
      // The body is part of a larger buffer.
      value = Buffer.from(body);
    } else {
      const text = body.toString();
      if (text.includes('\ufffd') && !isUtf8(body)) throw new Reject('the body is not UTF-8');
      value = this.#format === 'text' ? text : fromJson(text);
    }
    try {
      return this.#parse === undefined ? (value as T) : this.#parse.call(undefined, value);
    } catch (cause) {
      throw new Reject('the body is invalid', { cause });
    }
  }
}

export function encodeResult(result: unknown): Body | undefined {
  return result === undefined || types.isUint8Array(result) ? result : toJson(result);
}

/** Workers in other languages can store any bytes. */
export function decodeResult(result: Buffer): unknown {
  if (result.length === 0) return undefined;
  if (!isUtf8(result)) return Buffer.from(result);
  try {
    return JSON.parse(result.toString());
  } catch {
    return result.toString();
  }
}

export function toJson(data: unknown, remedyForBytes = "set the option format to 'bytes'"): string {
  if (ArrayBuffer.isView(data)) throw invalid(`cannot encode bytes as JSON; ${remedyForBytes}`);
  let json: string | undefined;
  try {
    json = JSON.stringify(data);
  } catch (cause) {
    throw new InvalidInput('invalid_input', `cannot encode the value as JSON: ${String(cause)}`, { cause });
  }
  // A promise, a Map, a Set or NaN would arrive without its contents.
  const isLost = json === '{}' ? Symbol.toStringTag in (data as object) : json === 'null' && typeof data === 'number';
  if (json === undefined || isLost) throw invalid(`cannot encode ${describe(data)} as JSON`);
  return json;
}

function fromJson(text: string): unknown {
  try {
    return JSON.parse(text.startsWith('\ufeff') ? text.slice(1) : text);
  } catch (cause) {
    throw new Reject('the body is not JSON', { cause });
  }
}

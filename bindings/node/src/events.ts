// Decodes a batch of events from the bridge.

import type { Token } from './native';

export const enum Kind { Resolved, Rejected, Handle, Interrupt, Log, Item }

export interface Event<Value = unknown> {
  readonly kind: Kind;
  readonly token: Token;
  readonly value: Value;
  /** A view of the whole batch, so copy it to keep it. */
  readonly body: Buffer;
}

export const NO_BODY = Buffer.alloc(0);

export function decodeEvents(batch: Buffer): Event[] {
  const end = batch.length - 4;
  const records = JSON.parse(batch.toString('utf8', end - batch.readUInt32LE(end), end)) as [Kind, Token, number, unknown][];
  let offset = 0;
  return records.map(([kind, token, length, value]) => {
    offset += length;
    return { kind, token, value, body: length === 0 ? NO_BODY : batch.subarray(offset - length, offset) };
  });
}

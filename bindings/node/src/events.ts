// Decodes a batch of events from the bridge.

import type { NativeClient, Token } from './native';

export const enum Kind { Resolved, Rejected, Handle, Interrupt, Log, Item, Outcomes, Credentials }

export interface Event<Value = unknown> {
  readonly kind: Kind;
  readonly token: Token;
  readonly value: Value;
  /** A view of the whole batch, so copy it to keep it. */
  readonly body: Buffer;
}

export const NO_BODY = Buffer.alloc(0);

// Small batches share a buffer, because allocating one costs as much as several events.
const SPACE_BYTES = 64 * 1024;
let space = Buffer.allocUnsafeSlow(SPACE_BYTES);
let used = 0;

/** Returns the events of the next batch, or none. */
export function takeEvents(native: NativeClient): Event[] {
  if (used > SPACE_BYTES / 2) [space, used] = [Buffer.allocUnsafeSlow(SPACE_BYTES), 0];
  const batch = native.take(space, used);
  if (typeof batch !== 'number') return decode(batch, 0, batch.length - 4);
  used += batch;
  return batch === 0 ? [] : decode(space, used - batch, used - 4);
}

function decode(batch: Buffer, offset: number, end: number): Event[] {
  const records = JSON.parse(batch.toString('utf8', end - batch.readUInt32LE(end), end)) as [Kind, Token, number, unknown][];
  return records.map(([kind, token, length, value]) => {
    offset += length;
    return { kind, token, value, body: length === 0 ? NO_BODY : batch.subarray(offset - length, offset) };
  });
}

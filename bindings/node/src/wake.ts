// Wakes the event loop when the client's thread has queued events.

import { Socket } from 'node:net';

import type { NativeClient } from './native';

/**
 * Returns the socket to which the thread writes whenever a batch is ready. It keeps the process alive only while it is referenced.
 * The addon uses no thread-safe function for this, because those come with a handle that Jest 29 reports as open.
 */
export function listen(native: NativeClient, onBatch: () => void): Socket {
  const onread = { buffer: Buffer.alloc(64), callback: (): boolean => (onBatch(), true) };
  const options = { fd: native.takeWakeSocket(), readable: true, writable: false, onread };
  return new Socket(options).unref();
}

// Wakes the event loop when the client's thread has queued events.

import { Socket } from 'node:net';

import type { NativeClient } from './native';

/** The thread writes one byte for each batch. Node-API's own way to do this leaves a handle that Jest 29 reports as open. */
export function listen(native: NativeClient, onBatch: () => void): Socket | undefined {
  const fd = native.takeWakeSocket?.();
  if (fd === undefined) return undefined;
  const callback = (batches: number): boolean => {
    for (let batch = 0; batch < batches; batch++) onBatch();
    return true;
  };
  const options = { fd, readable: true, writable: false, onread: { buffer: Buffer.alloc(1024), callback } };
  return new Socket(options).unref();
}

// The end of the process. No promise can report a failed send then, and a logger may need the event loop, so standard error and the
// exit status report it.

import type { Writable } from 'node:stream';

import type { Client } from './client';
import { escape, toStandardError } from './log';
import { explain } from './verdicts';

export const openClients = new Set<Client>();
/** The streams that wait for room, and buffer what is written meanwhile. */
export const waitingStreams = new Set<Writable>();
/** The errors of refused sends, until their callers can have seen them. */
let refusals: unknown[] = [];
let isExiting = false;

process.on('exit', () => {
  isExiting = true;
  for (const client of openClients) client.native.beginExit();
  for (const client of openClients) {
    fail(client.exit());
    const { held } = client.outbound;
    if (held > 0) fail(`${held} send(s) were lost, because the program exited before aroundSend had called next`);
  }
  // The length includes the message that was sent last.
  for (const { writableLength } of waitingStreams) {
    if (writableLength > 1) fail(`${writableLength - 1} message(s) were not sent, because the program exited before their stream finished`);
  }
  reportRefusals();
});

/** Records a send that has failed before it reached the bridge's thread. */
export function noteRefusal(error: unknown): void {
  if (refusals.push(error) === 1) void Promise.resolve().then(() => (refusals = []));
  if (isExiting) reportRefusals();
}

function reportRefusals(): void {
  if (refusals.length === 0) return;
  fail(`${refusals.length} send(s) were refused while the program was exiting, the first with: ${explain(refusals[0]).reason}`);
  refusals = [];
}

function fail(report: string | null): void {
  if (report === null) return;
  toStandardError({ level: 'error', code: 'sends_failed_at_exit', message: escape(report) });
  if (!Number(process.exitCode)) process.exitCode = 1;
}

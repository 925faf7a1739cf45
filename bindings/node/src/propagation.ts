// Adds the headers of a tracing SDK to a message. OpenTelemetry and Sentry share the header `baggage`.

import type { Outgoing } from './middleware';

/** The client refuses a message with more than 100 headers, and a task has one of its own. */
const MAX_HEADERS = 99;

/** Baggage that the message already has is kept, unless its key starts with `ownPrefix`. */
export function addTraceHeaders(message: Outgoing, added: Record<string, string | undefined>, ownPrefix?: string): void {
  const kept = members(message.headers.baggage).filter((member) => ownPrefix === undefined || !member.startsWith(ownPrefix));
  const keys = new Set(kept.map(keyOf));
  const baggage = [...kept, ...members(added.baggage).filter((member) => !keys.has(keyOf(member)))].join(',');
  const headers = { ...message.headers, ...added, ...(baggage && { baggage }) };
  // Tracing must not make a send fail.
  if (Object.keys(headers).length <= MAX_HEADERS) Object.assign(message.headers, headers);
}

function members(baggage: unknown): string[] {
  return typeof baggage === 'string' ? baggage.split(',').map((member) => member.trim()).filter(Boolean) : [];
}

function keyOf(member: string): string | undefined {
  return member.split('=', 1)[0]?.trim();
}

// The errors that Flota throws.

import type { Stored } from './message';

/** Why an operation has failed. Later releases can add codes. */
export type ErrorCode =
  | 'invalid_name' | 'invalid_input' | 'too_large'
  | 'overloaded' | 'no_broker' | 'unavailable' | 'out_of_memory' | 'refused' | 'conflict' | 'not_found' | 'closed'
  | 'ambiguous' | 'invalid_reply' | 'no_answer' | 'failed'
  | 'handler_timeout' | 'cancelled' | 'stopped'
  | 'system' | 'internal';

/** The base class of Flota's errors. The `code` is stable, and the message is not. */
export class FlotaError extends Error {
  static { this.prototype.name = 'FlotaError'; }

  constructor(readonly code: ErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options);
  }
}

/** A name, an option or a body is wrong. Nothing was sent, and the same call would fail again. */
export class InvalidInput extends FlotaError {
  static { this.prototype.name = 'InvalidInput'; }
}

/** A message or a request was not stored, so it is safe to send again. */
export class NotSent extends FlotaError {
  static { this.prototype.name = 'NotSent'; }
}

/** A message may have been stored, a request may have been handled, or a task may still succeed. */
export class Ambiguous extends FlotaError {
  static { this.prototype.name = 'Ambiguous'; }
}

/** The handler of a service has thrown an error, or a task has ended without success. The message has the reason. */
export class CallFailed extends FlotaError {
  static { this.prototype.name = 'CallFailed'; }
}

/** The `reason` of a handler's signal. Its code is `handler_timeout`, `cancelled` or `stopped`. */
export class Aborted extends FlotaError {
  static { this.prototype.name = 'AbortError'; }
}

/** Some messages of a bulk send have failed. The `code` and the `cause` are those of the first. */
export class BulkError extends FlotaError {
  static { this.prototype.name = 'BulkError'; }

  readonly #results: readonly (Stored | FlotaError)[];

  constructor(first: FlotaError, results: readonly (Stored | FlotaError)[]) {
    const failed = results.filter((result) => result instanceof FlotaError).length;
    super(first.code, `${failed} of ${results.length} messages failed, the first with: ${first.message}`, { cause: first });
    this.#results = results;
  }

  /** The result of each message, in the order of the input. */
  get results(): readonly (Stored | FlotaError)[] {
    return this.#results;
  }
}

/** Only the errors of sends and calls tell by their class whether a repeat is safe. A `result` waits for a task that was sent. */
export type Purpose = 'send' | 'result' | 'other';

/** An error of the bridge. */
export type Failure = [code: ErrorCode, message: string, mayHaveTakenEffect: boolean];

export function toError([code, message, mayHaveTakenEffect]: Failure, purpose: Purpose): FlotaError {
  if (code === 'invalid_name' || code === 'invalid_input' || code === 'too_large') return new InvalidInput(code, message);
  if (purpose === 'other') return new FlotaError(code, message);
  if (code === 'failed') return new CallFailed(code, message);
  if (purpose === 'result') return code === 'no_answer' ? new Ambiguous(code, message) : new FlotaError(code, message);
  return mayHaveTakenEffect ? new Ambiguous(code, message) : new NotSent(code, message);
}

export function invalid(message: string): InvalidInput {
  return new InvalidInput('invalid_input', message);
}

// Passes diagnostics to the application's logger.

import { invalid } from './errors';
import { explain } from './verdicts';

/** A report for an operator: a stall, a recovery, a failed handler, a change in the fleet. */
export interface Diagnostic {
  readonly level: 'info' | 'warn' | 'error';
  /** A stable identifier, such as `broker_unavailable`. */
  readonly code: string;
  /** One line with the cause and the remedy. */
  readonly message: string;
  /** The address of the affected broker, if there is one. */
  readonly broker?: string;
}

/** A function that gets each diagnostic, or an object such as `console` or a pino logger, which gets a line of text. */
export type Logger = ((diagnostic: Diagnostic) => unknown) | Record<Diagnostic['level'], (line: string) => unknown>;

export class Log {
  readonly #logger: Logger;

  constructor(logger: Logger = toStandardError) {
    if (typeof logger !== 'function' && ![logger?.info, logger?.warn, logger?.error].every((it) => typeof it === 'function')) {
      throw invalid('the option logger must be a function, or an object with the methods info, warn and error');
    }
    this.#logger = logger;
  }

  /** A logger that fails must neither hide the report nor stop the client. */
  report(diagnostic: Diagnostic): void {
    const logger = this.#logger;
    new Promise((resolve) => {
      resolve(typeof logger === 'function' ? logger(diagnostic) : logger[diagnostic.level](toLine(diagnostic)));
    }).catch((error: unknown) => {
      console.error('%s (the logger failed: %s)', toLine(diagnostic), escape(explain(error).reason));
    });
  }

  warn(code: string, message: string): void {
    this.report({ level: 'warn', code, message: escape(message) });
  }
}

export function toStandardError(diagnostic: Diagnostic): void {
  if (diagnostic.level !== 'info') console.error('%s', toLine(diagnostic));
}

function toLine({ code, message }: Diagnostic): string {
  return `flota: ${message} [${code}]`;
}

/** Keeps the text of a message from starting a line or controlling the terminal. */
export function escape(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (char) => `\\u{${char.charCodeAt(0).toString(16)}}`);
}

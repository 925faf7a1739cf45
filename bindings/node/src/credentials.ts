// Answers the client's requests for the credentials of a broker.

import type { Event } from './events';
import type { NativeClient } from './native';
import { encodeOptions, isRecord } from './options';
import { explain } from './verdicts';

interface Login {
  readonly user?: string | undefined;
  readonly password: string;
}

export type Credentials = (broker: string) => Login | PromiseLike<Login>;

/** The bridge checks the answer, and reports a failure. It gives up on a callback that takes too long. */
export async function logIn(native: NativeClient, credentials: Credentials, { token, value }: Event): Promise<void> {
  try {
    const login = await credentials(value as string);
    native.logIn(token, isRecord(login) ? encodeOptions(login) : 'null');
  } catch (error) {
    native.refuseLogin(token, explain(error).reason);
  }
}

"""Calls the option `credentials` on threads of its own, so that a slow callback delays neither jobs nor logs."""

import contextlib
from collections.abc import Callable, Mapping

from ._arguments import describe, encode_options
from ._native import Queue, Refused
from ._receiver import Receiver
from ._verdicts import explain

# The core asks again when a call takes too long. One that hangs must neither block all later ones nor pile up threads.
MAX_CALLS_PER_BROKER = 4


class Credentials:
    def __init__(self, callback: Callable[[str], object], queue: Queue, receiver: Receiver) -> None:
        self._callback, self._queue, self._receiver = callback, queue, receiver
        self._calls: dict[int, str] = {}

    def ask(self, token: int, broker: str) -> None:
        if list(self._calls.values()).count(broker) >= MAX_CALLS_PER_BROKER:
            return self._queue.refuse_login(token, f"{MAX_CALLS_PER_BROKER} earlier calls have not returned")
        self._calls[token] = broker
        self._receiver.spawn(lambda: self._answer(token, broker))

    def _answer(self, token: int, broker: str) -> None:
        with contextlib.suppress(Refused):  # The client has closed, or this is a forked child.
            try:
                login = self._callback(broker)
                if not isinstance(login, Mapping):
                    raise TypeError(f"the callback must return a dict with a password, not {describe(login)}")
                encoded = encode_options(login) or "{}"
            except BaseException as error:
                self._queue.refuse_login(token, explain(error)[0])
            else:
                self._queue.log_in(token, encoded)
            finally:
                del self._calls[token]

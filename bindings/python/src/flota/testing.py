"""Embedded brokers for tests, which need no Redis. pytest finds the fixture `flota_brokers` by itself."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from . import _native
from ._arguments import describe
from ._connection import redirect
from ._errors import checked, invalid

__all__ = ["Brokers"]


class Brokers:
    """Empty brokers on free loopback ports. They keep their data in memory, run in real time and have no replicas.

    Within `with`, every fleet of the process uses them, whatever its settings are and whenever it was created. The
    start and the end of the block close the open clients, which stops their workers.
    """

    def __init__(self, count: int = 1) -> None:
        with checked():
            self._native = _native.Brokers(_expect_integer(count, "the number of brokers", range(1, 65)))
        self.addresses: list[str] = self._native.addresses()
        """For FLOTA_BROKERS of another process."""

    def kill(self, index: int = 0) -> None:
        """Stops a broker as `kill -9` would. It keeps its address and its data for a restart."""
        with checked():
            self._native.kill(self._check(index))

    def restart(self, index: int = 0, *, empty: bool = False) -> None:
        """Restarts a killed broker, with its data unless `empty`."""
        with checked():
            self._native.restart(self._check(index), bool(empty))

    def __enter__(self) -> Brokers:
        with checked():
            self._previous = redirect(self._native.addresses())
        return self

    def __exit__(self, *_: object) -> None:
        try:
            redirect(self._previous)
        finally:
            self._native.close()

    def _check(self, index: int) -> int:
        return _expect_integer(index, "the index of a broker", range(len(self.addresses)))


def _expect_integer(value: int, what: str, bounds: range) -> int:
    if type(value) is not int or value not in bounds:
        raise invalid(f"{what} must be a whole number from {bounds[0]} to {bounds[-1]}, not {describe(value)}")
    return value


if "_pytest" in sys.modules:
    import pytest

    @pytest.fixture
    def flota_brokers() -> Iterator[Brokers]:
        """Redirects every fleet to a new embedded broker for one test."""
        with Brokers() as brokers:
            yield brokers

import pytest

import flota


@pytest.fixture
def fleet(flota_brokers):
    return flota.connect(flota_brokers.addresses, slow_when_failing=False)


@pytest.fixture
def logged(caplog):
    """Returns the records that have a code."""
    return lambda code: [record for record in caplog.records if getattr(record, "code", None) == code]


@pytest.fixture(params=["def", "async def"])
def kind(request):
    """Turns a plain function into each kind of handler."""

    def to_async(function):
        async def handler(job):
            return function(job)

        return handler

    return to_async if request.param == "async def" else lambda function: function

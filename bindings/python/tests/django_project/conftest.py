"""The tasks and the fixtures that the files `cases*.py` share."""

from unittest import mock

import pytest
from django.tasks import signals, task
from store.models import Order
from store.tests import refresh_until

from flota.django import Backend, worker


@task(takes_context=True)
def act(context, *args, **kwargs):
    """Calls the fixture `action`."""
    return act.func.action(context)


@task(takes_context=True)
async def count_orders(context):
    return [context.attempt, await Order.objects.acount()]


@pytest.fixture
def action(flota_brokers):
    act.func.action = mock.Mock(return_value=None)
    return act.func.action


@pytest.fixture
def configure(settings):
    def configure(names=("default",), **options):
        settings.TASKS = {"default": {"BACKEND": "flota.django.Backend", "QUEUES": names, "OPTIONS": options}}

    return configure


@pytest.fixture
def events():
    seen = []

    def receive(sender, task_result, **kwargs):
        assert sender is Backend
        seen.append((task_result.status, task_result.attempts))

    every = signals.task_enqueued, signals.task_started, signals.task_finished
    for signal in every:
        signal.connect(receive)
    yield seen
    for signal in every:
        signal.disconnect(receive)


def finish(result):
    with worker():
        return refresh_until(result)

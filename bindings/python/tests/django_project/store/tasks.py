import time
from pathlib import Path

from django.tasks import task

from .models import Order


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
def bill(order):
    Order.objects.filter(pk=order).update(is_billed=True)


@task(takes_context=True)
def fail(context, times):
    if context.attempt <= times:
        raise KeyError(context.attempt)
    return "recovered"


@task
def crash_once(marker):
    """The first attempt waits to be killed."""
    if not Path(marker).exists():
        Path(marker).touch()
        print("crashing")
        time.sleep(3600)


@task(backend="immediate")
def of_another_backend():
    return "moved"

from django.tasks import task

from .models import Order


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
def bill(order):
    Order.objects.filter(pk=order).update(is_billed=True)


@task(backend="immediate")
def of_another_backend():
    return "moved"

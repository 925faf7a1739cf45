"""Runs under `manage.py test`."""

from django.test import TransactionTestCase
from processes import until

import flota.django
from flota.testing import Brokers

from .models import Order
from .tasks import bill


def refresh_until(result, condition=lambda result: result.is_finished):
    until(lambda: result.refresh() or condition(result), lambda: result)
    return result


class Billing(TransactionTestCase):
    def test_bill(self):
        for _ in range(2):
            with Brokers(), flota.django.worker():
                refresh_until(bill.enqueue(Order.objects.create().pk))
        self.assertEqual(Order.objects.filter(is_billed=True).count(), 2)

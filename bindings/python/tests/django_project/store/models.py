from django.db import models


class Order(models.Model):
    is_billed = models.BooleanField(default=False)

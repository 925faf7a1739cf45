"""Names itself in the settings, and declares a task before its middleware exists. Only a test imports it."""

from contextlib import contextmanager

from django.tasks import task

seen = []


@task
def early():
    pass


class Audit:
    @contextmanager
    def around_send(self, message):
        seen.append(message.task)
        yield


audit = Audit()


def log_in(broker):
    return {"password": "secret"}

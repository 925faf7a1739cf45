"""The command `manage.py flota_worker`."""

import logging
import sys
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.tasks.exceptions import InvalidTaskBackend

from flota import _supervisor
from flota._flags import FlagError, Flags
from flota.django import worker


class Command(BaseCommand):
    help = "Run tasks until SIGTERM or Ctrl-C, then let the running ones finish. A second signal abandons them."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("args", metavar="QUEUE", nargs="*", help="the queues to consume (default: all)")
        parser.add_argument("--backend", default="default", help="the backend's key in TASKS (default: default)")
        Flags.declare(parser)

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Django's system checks also create the backends, before `handle`."""
        try:
            return super().execute(*args, **options)
        except (FlagError, InvalidTaskBackend) as error:
            raise CommandError(error) from error

    def handle(self, *queues: str, backend: str, processes: int | None, verbosity: int, **options: Any) -> None:
        flags = Flags.read({**options, "processes": processes})
        runner = worker(*queues, backend=backend)
        if not settings.LOGGING and not logging.root.handlers:
            handler = logging.StreamHandler()
            handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s[%(process)d]: %(message)s"))
            # By default, Django prints its own records only with DEBUG.
            for logger in map(logging.getLogger, ["flota"] if settings.DEBUG else ["flota", "django.tasks"]):
                logger.addHandler(handler)
                logger.setLevel(logging.INFO if verbosity else logging.WARNING)
        if status := _supervisor.run(lambda: runner, flags):
            sys.exit(status)

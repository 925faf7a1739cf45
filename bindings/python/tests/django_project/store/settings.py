import os

SECRET_KEY = "for tests"
INSTALLED_APPS = ["flota.django", "store"]
ROOT_URLCONF = "store.urls"
# Django never closes a connection to a database in memory.
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "TEST": {"NAME": os.environ["STORE_DATABASE"]}}}
TASKS = {
    "default": {
        "BACKEND": "flota.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"group": {"concurrency": 1, "retry": {"base": 0.01}}},
    },
    "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}

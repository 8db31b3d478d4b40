import dj_database_url

DEBUG = True
SECRET_KEY = "only for this example"
ROOT_URLCONF = "config.urls"
DATABASES = {"default": dj_database_url.config()}
INSTALLED_APPS = ["queuebox.django", "shop"]

TASKS = {
    "default": {
        "BACKEND": "queuebox.django.QueueBoxBackend",
        "QUEUES": ["orders"],
        "OPTIONS": {"database": "default", "queues": {"orders": {"max_attempts": 10, "max_backoff": 5}}},
    }
}

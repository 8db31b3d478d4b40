"""Makes the processes of --pool=processes resemble the worker command's own."""

import logging
import sys
from functools import partial
from importlib import import_module

import django
from django.conf import settings

from .._processes import LOG_FORMAT, ProcessHooks
from .._runtime import log
from ._backend import QueueBoxBackend, known_tasks
from ._worker import announce_kill


def process_hooks(backend: QueueBoxBackend, verbosity: int) -> ProcessHooks:
    # The command's system checks import the URLconf, whose modules may define signal receivers.
    wanted = [getattr(settings, "ROOT_URLCONF", None)]
    wanted += (task.func.__module__ for task in known_tasks().values())
    modules = [name for name in wanted if name and name in sys.modules]
    disabled = {logger.name for logger in _loggers() if logger.disabled}

    set_up = partial(_set_up, modules, disabled, verbosity)
    return ProcessHooks(set_up, on_kill=partial(announce_kill, backend))


def show_worker_log(verbosity: int) -> None:
    if not log.hasHandlers():  # Django's default configuration covers only its own loggers.
        log.addHandler(handler := logging.StreamHandler())
        handler.setFormatter(logging.Formatter(LOG_FORMAT))
        log.setLevel(logging.INFO if verbosity else logging.WARNING)


def _set_up(modules: list[str], disabled: set[str], verbosity: int) -> None:
    django.setup()
    for name in modules:
        import_module(name)

    # By default, LOGGING disables the loggers that exist already. Here, those include the SDK's.
    for logger in _loggers():
        logger.disabled = logger.name in disabled
    show_worker_log(verbosity)


def _loggers() -> list[logging.Logger]:
    known = logging.root.manager.loggerDict.copy().values()
    return [logger for logger in known if isinstance(logger, logging.Logger)]

"""Signal handling for `run`."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def stop_on_signal(stop: Callable[[], None]) -> Iterator[None]:
    """On the main thread, calls `stop` on the first signal. A later SIGINT ends the process."""
    numbers = STOP_SIGNALS if threading.current_thread() is threading.main_thread() else ()
    pid, first = os.getpid(), None

    def handle(received: int, _frame: object) -> None:
        nonlocal first
        first = first or monotonic()
        # A launcher such as `uv run` forwards a signal that the process group has also received.
        forced = received == signal.SIGINT and monotonic() - first > 1
        if forced or os.getpid() != pid:  # A forked process has no worker to stop.
            signal.signal(received, signal.SIG_DFL)
            signal.raise_signal(received)
        stop()

    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

"""Signal handling for `run`."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def stop_on_signal(stop: Callable[[], None]) -> Iterator[None]:
    """On the main thread, calls `stop` on the first signal. A second one ends the process."""
    numbers = STOP_SIGNALS if threading.current_thread() is threading.main_thread() else ()
    pid = os.getpid()

    def handle(received: int, _frame: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
        if os.getpid() == pid:
            stop()
        else:  # A forked process inherits this function, but has no worker to stop.
            signal.raise_signal(received)

    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

"""Decides how many messages of a queue a worker holds (K7, K20)."""

from collections import deque
from time import monotonic

from ._isolation import Isolation
from ._renewer import MAX_BATCH

# The seconds in which returned handlers earn the allowance. A claim that uses the allowance waits
# no longer than this.
ALLOWANCE_WINDOW = 0.25
# The seconds that a prefetched message waits for a handler before it is released.
MAX_TURN_WAIT = 1


class Prefetch:
    """Only the client thread uses it."""

    def __init__(self, concurrency: int, limit: int, isolation: Isolation) -> None:
        self._concurrency = concurrency
        self._isolation = isolation
        # When the latest handlers returned. Its length limits the allowance.
        self._returns: deque[float] = deque(maxlen=concurrency + limit if limit else 0)

    def record_return(self) -> None:
        self._returns.append(monotonic())

    def room(self, held: int, settling: int) -> tuple[int, bool]:
        """Returns how many messages to claim now, and whether they exceed the idle handlers."""
        allowance = self._allowance()

        # Claims overlap with settlements, but stop if the settlements fall behind.
        capacity = self._concurrency + allowance
        free = capacity - held - max(settling - capacity, 0)

        # While every handler is busy, wait for half of the allowance, so that claims are large.
        idle = self._concurrency - held
        if free <= 0 or (idle <= 0 and 2 * free < allowance):
            return 0, False
        count = min(free, MAX_BATCH)
        return count, count > idle

    def _allowance(self) -> int:
        """Returns how many messages beyond the concurrency the worker can expect to start soon."""
        window_start = monotonic() - ALLOWANCE_WINDOW
        while self._returns and self._returns[0] <= window_start:
            self._returns.popleft()

        allowance = max(len(self._returns) - self._concurrency, 0)
        # A suspect's crash would cost every held message an attempt.
        return 0 if allowance and self._isolation.occupied() else allowance

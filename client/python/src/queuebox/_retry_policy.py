"""A handler's own attempt limit and backoff (K21)."""

import math
from dataclasses import dataclass, replace
from random import SystemRandom
from typing import Any

from ._arguments import Duration, integer, milliseconds
from ._cancellation import Cause
from ._claim import Outcome
from ._enums import Action
from ._errors import invalid
from ._job import Job

ATTEMPTS_EXHAUSTED = "attempts_exhausted"

_DEFAULT_MAX_BACKOFF_MS = 3600 * 1000
_JITTER = 0.2
# This many doublings take a millisecond beyond the longest backoff.
_MAX_DOUBLINGS = 40


@dataclass(frozen=True, kw_only=True)
class RetryPolicy:
    """One handler's attempt limit and backoff. None leaves the decision to the queue.

    The worker applies it when the handler raises an exception, times out or does not commit after
    `Job.complete_in`. It does not apply to Snooze, Reject, an undecodable payload or a crash, even
    of a handler's own process, nor once a cancellation or a shutdown has signalled the handler,
    nor to the CancelledError of the handler's own task, which asyncio cancels as a program ends.

    Durations are seconds or timedelta values, of at most 10 years. An invalid value raises
    QueueBoxError.
    """

    max_attempts: int | None = None
    """The attempt from which a failure dead-letters the message, with the reason code
    "attempts_exhausted". At least 1. Crashed attempts count, and so do those before a redrive.
    It cannot raise the message's own limit."""
    min_backoff: Duration | None = None
    """The delay after the first attempt; 0 retries at once. The delay doubles with each attempt,
    and is randomly shortened by up to 20%. RetryAfter overrides it."""
    max_backoff: Duration | None = None
    """Limits the delay, and requires `min_backoff`. The default is that or an hour, if longer."""

    def __post_init__(self) -> None:
        if self.max_attempts is not None:
            integer("max_attempts", self.max_attempts, 1)

        if self.min_backoff is not None:
            shortest, longest = self._backoff_range()
            if longest < shortest:
                problem = f"must be at least min_backoff ({shortest / 1000} s)"
                raise invalid("max_backoff", f"{problem}, not {longest / 1000} s")
        elif self.max_backoff is not None:
            raise invalid("max_backoff", "requires min_backoff")

    def _backoff_range(self) -> tuple[int, int]:
        """Returns the shortest and the longest backoff, in milliseconds."""
        shortest = milliseconds("min_backoff", self.min_backoff)
        if self.max_backoff is None:
            return shortest, max(shortest, _DEFAULT_MAX_BACKOFF_MS)
        return shortest, milliseconds("max_backoff", self.max_backoff)

    def _show_limit(self, job: Job[Any]) -> None:
        # The message keeps the server's limit, on which crash isolation depends (K19).
        if self.max_attempts and not 0 < job.max_attempts < self.max_attempts:
            job.max_attempts = self.max_attempts

    def _apply(self, job: Job[Any], retry: Outcome) -> Outcome:
        """Returns what to send instead of the Retry that reports a handler's failure."""
        if job.cancellation.cause not in (None, Cause.TIMEOUT):
            return retry
        if self.max_attempts and job.attempt >= self.max_attempts:
            code = ATTEMPTS_EXHAUSTED
            return replace(retry, action=Action.DEAD_LETTER, reason_code=code, delay_ms=None)
        if self.min_backoff is None or retry.delay_ms is not None:
            return retry

        shortest, longest = self._backoff_range()
        delay = min(shortest * 2 ** min(job.attempt - 1, _MAX_DOUBLINGS), longest)
        # An application's `random.seed` must not give every process the same delays.
        return replace(retry, delay_ms=math.ceil(delay * SystemRandom().uniform(1 - _JITTER, 1)))


def exhaustion(outcome: Outcome) -> str:
    """Returns what the log line of a failure adds if the policy has ended the retries."""
    exhausted = outcome.reason_code == ATTEMPTS_EXHAUSTED
    return f" ({ATTEMPTS_EXHAUSTED})" if exhausted else ""

"""Keeps a message that crashes its process from taking the same others with it again (K19)."""

import math
import random
from time import monotonic

from ._claim import Claim
from ._runtime import log

# The first attempt on which a message can be a suspect.
_SUSPECT_ATTEMPT = 3
# One more suspect may run for every _RETURNS_PER_PLACE whose handlers have returned. That count
# starts again after _RESET_AFTER without a suspect. Durations are in seconds.
_RETURNS_PER_PLACE = 8
_RESET_AFTER = 60
# How long a suspect can hold up the others on _SUSPECT_ATTEMPT, unless that is its last.
_MAX_AGE = 300
# A release has a random delay from _MIN_DELAY to the age of the oldest running suspect, which is
# taken as at least _MIN_SPREAD and at most _MAX_SPREAD.
_MIN_DELAY, _MIN_SPREAD, _MAX_SPREAD = 1, 5, 60
_WARNING_INTERVAL = 30


def is_suspect(claim: Claim) -> bool:
    """Reports whether a message's earlier attempts ended without a word, as after a crash."""
    return claim.message.attempt >= _SUSPECT_ATTEMPT and not claim.message.last_error


class Isolation:
    """Decides how many suspects run at once. Only the client thread uses it."""

    def __init__(self) -> None:
        self._places: dict[Claim, float] = {}  # when each was admitted, oldest first
        self._returned = 0
        self._active = -math.inf  # when a suspect last arrived or left
        self._warn_after = -math.inf
        # An application's `random.seed` must not give every process the same delays.
        self._random = random.Random()

    def admit(self, claim: Claim) -> int:
        """Returns 0 if a suspect may run, and otherwise its release's delay in milliseconds."""
        now = monotonic()
        if not self._places and now - self._active >= _RESET_AFTER:
            self._returned = 0
        self._active = now
        self._places = {c: since for c, since in self._places.items() if _counts(c, since)}

        if len(self._places) >= self._allowed():
            spread = min(max(now - min(self._places.values()), _MIN_SPREAD), _MAX_SPREAD)
            return round(1000 * self._random.uniform(_MIN_DELAY, spread))

        self._places[claim] = now
        return 0

    def warn(self, claim: Claim) -> None:
        """Logs a suspect before it starts. While only one may run, the log names the culprit."""
        if self._allowed() > 1:
            if monotonic() < self._warn_after:
                return
            self._warn_after = monotonic() + _WARNING_INTERVAL

        attempt = claim.message.attempt
        log.warning("starting %s on attempt %d; it may have crashed a worker", claim, attempt)

    def leave(self, claim: Claim, *, returned: bool) -> None:
        """Frees a suspect's place, after its handler has returned or when it will never start."""
        if is_suspect(claim):
            self._places.pop(claim, None)
            self._active = monotonic()
            self._returned += returned

    def occupied(self) -> bool:
        """Reports whether any suspect has a place."""
        return any(_counts(claim, since) for claim, since in self._places.items())

    def _allowed(self) -> int:
        return 1 + self._returned // _RETURNS_PER_PLACE


def _counts(claim: Claim, since: float) -> bool:
    """Reports whether a suspect still holds its place. Its handler may run for longer."""
    # If every place lapsed, a culprit would join a long job on each attempt, and kill it each time.
    last = 0 < claim.message.max_attempts <= claim.message.attempt
    timed = claim.message.attempt == _SUSPECT_ATTEMPT and not last
    too_old = timed and monotonic() - since >= _MAX_AGE
    return not claim.cancellation.cause and not too_old

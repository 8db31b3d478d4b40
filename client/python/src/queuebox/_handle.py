"""The part of a low-level handle that the sync and asyncio APIs share."""

import weakref
from concurrent.futures import Future
from functools import partial
from typing import Any

from ._arguments import Duration, milliseconds
from ._base import BaseQueue
from ._claim import Claim, Outcome
from ._codecs import T
from ._enums import Action
from ._job import Job


class BaseHandle(Job[T]):
    def __init__(self, queue: BaseQueue[T, Any], claim: Claim) -> None:
        detach, save = partial(queue._detach, claim), partial(queue._save, claim)
        super().__init__(claim.message, queue._codecs, claim.cancellation, detach, save)
        self._core = core = queue._core
        self._claim = claim
        # Without this, an exception in the caller could leave the lease renewing forever.
        why = "its handle was discarded without a settlement"
        weakref.finalize(self, core.runtime.post, core.renewer.abandon, claim, why).atexit = False

    def _settle(self, outcome: Outcome) -> Future[None]:
        return self._core.runtime.submit(partial(self._core.settle, self._claim, outcome))

    def _retry(self, error: object, delay: Duration | None) -> Future[None]:
        delay_ms = None if delay is None else milliseconds("delay", delay)
        return self._settle(Outcome(Action.RETRY, str(error), delay_ms=delay_ms))

    def _dead_letter(self, code: str, error: object) -> Future[None]:
        return self._settle(Outcome(Action.DEAD_LETTER, str(error), str(code)))

    def _release(self, delay: Duration) -> Future[None]:
        return self._settle(Outcome(Action.RELEASE, delay_ms=milliseconds("delay", delay)))

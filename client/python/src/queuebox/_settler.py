"""Batched settlements (K4). A batch collects items while the previous one is in flight."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic
from typing import Any

from ._cancellation import Cause
from ._claim import Claim, Outcome
from ._codes import Code
from ._errors import (
    CLAIM_ENDED_REASONS,
    ClaimLostError,
    QueueBoxError,
    claim_lost,
    from_item,
    is_outage,
)
from ._renewer import CALL_TIMEOUT, MAX_BATCH, Renewer
from ._tracing import Tracer, end_span
from ._transport import Transport, backoff
from .v1.worker_service_pb2 import BatchSettleRequest

Callback = Callable[[Claim, Outcome, QueueBoxError | None], None]

_MAX_BATCH_BYTES = 2 << 20
# After this many seconds, the next batch no longer waits for the one in flight.
_SLOW_BATCH = 0.2


@dataclass(slots=True)
class _Settlement:
    claim: Claim
    outcome: Outcome
    callback: Callback
    span: Any
    failures: int = 0
    last_error: QueueBoxError | None = None


class Settler:
    def __init__(self, transport: Transport, renewer: Renewer, tracer: Tracer | None) -> None:
        self._transport = transport
        self._runtime = transport.runtime
        self._renewer = renewer
        self._tracer = tracer
        self._pending: deque[_Settlement] = deque()
        self._flushing = False

    def settle(self, claim: Claim, outcome: Outcome, callback: Callback) -> None:
        """Settles a claim and calls `callback` once. After a rejection, the claim is held again."""
        try:
            self._renewer.remove(claim)
        except QueueBoxError as error:
            callback(claim, outcome, error)
            return

        claim.state = "settled"
        span = None
        if claim.detached:
            claim.deadline = monotonic() + self._transport.timeout
        elif self._tracer:
            span = self._tracer.start_settle(claim, outcome.action)
        self._submit(_Settlement(claim, outcome, callback, span))

    def _submit(self, *settlements: _Settlement) -> None:
        for settlement in settlements:
            if settlement.claim.detached:
                # This request may wait for a transaction's row lock, so it must not join a batch.
                self._runtime.spawn(self._send([settlement]))
            else:
                self._pending.append(settlement)

        if not self._flushing:
            self._flushing = True
            self._runtime.spawn(self._flush())

    async def _flush(self) -> None:
        while self._pending:
            await asyncio.wait([self._runtime.spawn(self._send(self._take()))], timeout=_SLOW_BATCH)
        self._flushing = False

    def _take(self) -> list[_Settlement]:
        batch: list[_Settlement] = []
        size = follow_ups = 0
        while self._pending and len(batch) < MAX_BATCH:
            outcome = self._pending[0].outcome
            size += outcome.size()
            follow_ups += len(outcome.follow_ups)
            if batch and (size > _MAX_BATCH_BYTES or follow_ups > MAX_BATCH):
                break
            batch.append(self._pending.popleft())
        return batch

    async def _send(self, settlements: list[_Settlement]) -> None:
        now, request, batch = monotonic(), BatchSettleRequest(), []
        for s in settlements:
            if now < s.claim.expiry:
                s.outcome.write(s.claim, request.items.add())
                batch.append(s)
            elif s.last_error:
                self._finish(s, self._transport.unavailable("BatchSettle", s.last_error, True))
            else:
                self._finish(s, claim_lost("the lease expired before the settlement was sent"))
        if not batch:
            return

        errors: list[QueueBoxError | None]
        try:
            response = await self._transport.send("BatchSettle", request, CALL_TIMEOUT)
            if len(response.results) != len(batch):
                raise QueueBoxError("the response has the wrong number of results", Code.INTERNAL)
            errors = [None if r.outcome else from_item(r.error) for r in response.results]
        except QueueBoxError as failure:
            if len(batch) > 1 and not _retryable(failure):
                # One item may have caused the rejection. Split the batch to let the others succeed.
                half = len(batch) // 2
                await asyncio.gather(self._send(batch[:half]), self._send(batch[half:]))
                return
            errors = [failure] * len(batch)

        self._report(batch, errors)

    def _report(self, batch: list[_Settlement], errors: list[QueueBoxError | None]) -> None:
        retries, delays = [], []
        for s, error in zip(batch, errors, strict=True):
            if error and _retryable(error):
                self._transport.warn("BatchSettle", error)
                delays.append(
                    max(backoff(s.failures, min(s.claim.lease / 10, 2)), error.retry_delay)
                )
                s.failures, s.last_error = s.failures + 1, error
                retries.append(s)
                continue

            if error and error.reason not in CLAIM_ENDED_REASONS and not s.claim.detached:
                s.claim.state = "held"
                self._renewer.add(s.claim)
            self._finish(s, error)

        if retries:
            self._runtime.loop.call_later(min(delays), self._submit, *retries)

    def _finish(self, s: _Settlement, error: QueueBoxError | None) -> None:
        if isinstance(error, ClaimLostError):
            s.claim.state = "lost"
            s.claim.cancellation._signal(Cause.LOST)
        if s.span:
            end_span(s.span, (error.reason or error.code) if error else "")
        s.callback(s.claim, s.outcome, error)


def _retryable(error: QueueBoxError) -> bool:
    return is_outage(error) or error.code is Code.UNAUTHENTICATED

"""Lease renewal and local deadlines (K1 to K4). One timer serves all of a client's claims."""

import asyncio
import math
import random
import weakref
from collections import defaultdict
from collections.abc import Sequence
from itertools import count
from time import monotonic

from ._cancellation import Cause
from ._claim import Claim
from ._codes import Code, ErrorReason
from ._errors import CLAIM_ENDED_REASONS, QueueBoxError, claim_lost, from_item, is_outage, unusable
from ._heartbeat import HeartbeatStream
from ._runtime import log
from ._transport import Transport, backoff
from .v1.worker_service_pb2 import (
    BatchRenewRequest,
    HeartbeatRequest,
    RenewItem,
    RenewRequest,
    RenewResult,
    Revocation,
)

MAX_BATCH = 1000
# Seconds for one renewal or settlement request. A shorter limit would discard the successes of a
# slow database, and keepalive pings detect a dead connection.
CALL_TIMEOUT = 10
_EXPIRED = "the lease expired before it could be renewed"


class Renewer:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._claims: dict[str, Claim] = {}  # by token
        self._stream: HeartbeatStream | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        transport.runtime.on_close.append(self.close)

    def add(self, claim: Claim) -> None:
        self._claims[claim.token] = claim
        self._schedule(claim.renew_at)

    async def confirm(self, claim: Claim) -> float:
        """Renews until a fifth of the lease is certainly left. Returns the latest start time."""
        claim.started = False
        while claim.token in self._claims:
            if monotonic() < claim.start_by:
                return claim.start_by

            if not claim.renewal_failures:
                claim.renew_at = 0
                self._schedule(0)
            claim.changed.clear()
            await claim.changed.wait()
        raise claim_lost("its lease could not be confirmed")

    async def save(self, claim: Claim, request: RenewRequest) -> None:
        """Stores a checkpoint or progress, and retries while the claim is held."""
        request.queue, request.message_id, request.claim_token = claim.queue, claim.id, claim.token
        for failures in count():
            self._check_held(claim)
            if claim.detached:  # The request would wait for the transaction's row lock.
                raise unusable("save checkpoints and progress before complete_in")

            try:
                response = await self._transport.send("Renew", request, CALL_TIMEOUT)
            except QueueBoxError as error:
                if error.reason in CLAIM_ENDED_REASONS:
                    self.lose(claim, str(error))
                    self._check_held(claim)
                if not (is_outage(error) or error.code is Code.UNAUTHENTICATED):
                    raise

                self._transport.warn("Renew", error)
                delay = backoff(failures, min(claim.lease / 10, 2))
                await asyncio.sleep(max(delay, error.retry_delay))
            else:
                if response.cancel_requested:
                    claim.cancellation._signal(Cause.CANCELLED)
                return

    def remove(self, claim: Claim) -> None:
        """Stops renewing before a settlement. Raises an error if the claim cannot be settled."""
        self._check_held(claim)
        self._claims.pop(claim.token, None)
        claim.changed.set()

    def _check_held(self, claim: Claim) -> None:
        if monotonic() >= claim.expiry:  # Timers fire late in a process that was paused.
            self.lose(claim, _EXPIRED)
        if claim.state == "lost":
            raise claim_lost("its lease expired or was revoked")
        if claim.state == "settled":
            raise QueueBoxError(
                "the claim is already settled", Code.FAILED_PRECONDITION, ErrorReason.CLAIM_SETTLED
            )

    def lose(self, claim: Claim, why: str) -> None:
        """Marks a claim as lost, unless its renewal has already been stopped."""
        if self._claims.pop(claim.token, None):
            claim.state = "lost"
            claim.changed.set()
            claim.cancellation._signal(Cause.LOST)
            log.warning("lost the claim on %s: %s", claim, why)

    def abandon(self, claim: Claim, why: str) -> None:
        """Lets the lease of an unsettled claim expire."""
        if claim.state == "held":
            self.lose(claim, why)
            claim.state = "lost"

    async def detach(self, claim: Claim) -> None:
        """Takes a claim out of the batches, which must not wait for a transaction's row lock."""
        self.remove(claim)
        if not claim.detached:
            claim.detached = True
            self._renew_detached_later(claim)
        if claim.renewal:
            await asyncio.wait([claim.renewal])

    def _renew_detached_later(self, claim: Claim) -> None:
        runtime, reference = self._transport.runtime, weakref.ref(claim)

        def start() -> None:
            # Most transactions end long before this call, so the timer must not retain the payload.
            if (held := reference()) and held.state == "held":
                runtime.spawn(self._renew_detached(held))

        runtime.loop.call_later(claim.lease / 4, start)

    async def _renew_detached(self, claim: Claim) -> None:
        """Renews in case of a rollback. A failure is not a loss, because the lock may be held."""
        request = RenewRequest(queue=claim.queue, message_id=claim.id, claim_token=claim.token)
        try:
            response = await self._transport.send("Renew", request, CALL_TIMEOUT)
            if response.cancel_requested:
                claim.cancellation._signal(Cause.CANCELLED)
        except QueueBoxError as error:
            if error.reason in CLAIM_ENDED_REASONS:
                return
        self._renew_detached_later(claim)

    def _schedule(self, at: float) -> None:
        if at < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer_at = at
            self._timer = self._transport.runtime.loop.call_later(at - monotonic(), self._tick)

    def _tick(self) -> None:
        now, self._timer_at = monotonic(), math.inf
        idle: dict[str, list[Claim]] = defaultdict(list)
        for claim in list(self._claims.values()):
            if now >= claim.expiry:
                self.lose(claim, _EXPIRED)
            elif not claim.renewal:
                idle[claim.queue].append(claim)

        for claims in idle.values():
            if any(claim.renew_at <= now for claim in claims):
                # Include the claims that are due soon, so that batches merge over time.
                due = [claim for claim in claims if claim.renew_at <= now + claim.lease / 6]
                for start in range(0, len(due), MAX_BATCH):
                    batch = due[start : start + MAX_BATCH]
                    task = self._transport.runtime.spawn(self._renew(batch))
                    for claim in batch:
                        claim.renewal = task

        for claim in self._claims.values():
            self._watch(claim)

    def _watch(self, claim: Claim) -> None:
        end = claim.deadline if claim.deadline > monotonic() else claim.expiry
        self._schedule(end if claim.renewal else min(end, claim.renew_at))

    async def _renew(self, batch: list[Claim]) -> None:
        sent, jitter = monotonic(), random.uniform(0.9, 1)
        try:
            results = {result.claim_token: result for result in await self._send(batch)}
        except QueueBoxError as error:
            self._transport.warn("Renew", error)
            results = {}

        for claim in batch:
            claim.renewal = None
            result = results.get(claim.token)
            if result and result.HasField("renewed"):
                remaining = result.renewed.lease_remaining_ms / 1000
                claim.deadline = sent + remaining
                claim.lease = max(claim.lease, remaining)  # A capped lease keeps its interval.
                usable = remaining if result.renewed.lease_capped else claim.lease
                claim.start_by = claim.deadline - usable / 5
                claim.renew_at = sent + claim.lease / 3 * jitter
                claim.renewal_failures = 0
                if result.renewed.cancel_requested and claim.token in self._claims:
                    claim.cancellation._signal(Cause.CANCELLED)
            elif result and from_item(result.error).reason in CLAIM_ENDED_REASONS:
                self.lose(claim, result.error.message)
            else:
                claim.renew_at = monotonic() + backoff(claim.renewal_failures, claim.lease / 10)
                claim.renewal_failures += 1

            self._watch(claim)
            claim.changed.set()

    async def _send(self, batch: list[Claim]) -> Sequence[RenewResult]:
        queue = batch[0].queue
        items = [
            RenewItem(message_id=c.id, claim_token=c.token)
            for c in batch
            if c.token in self._claims
        ]

        if any(claim.renewal_failures % 2 for claim in batch):
            # Every other retry is unary, in case a proxy or a stream limit blocks the stream.
            response = await self._transport.send(
                "BatchRenew", BatchRenewRequest(queue=queue, items=items), CALL_TIMEOUT
            )
            return list(response.results)

        if not self._stream or not self._stream.open:
            headers = await self._transport.headers(CALL_TIMEOUT)
            if not self._stream or not self._stream.open:  # Another batch may have opened it.
                self._stream = HeartbeatStream(
                    self._transport, headers, self._revoke, self._resubscribe
                )
                self._stream.ping(max(min(claim.lease for claim in batch) / 4, 0.5))

        request = HeartbeatRequest(queue=queue, renewals=items)
        return (await self._stream.send(request, CALL_TIMEOUT)).results

    def _revoke(self, revocation: Revocation) -> None:
        if claim := self._claims.get(revocation.claim_token):
            if revocation.claim_lost:
                self.lose(claim, "the server revoked it")
            else:
                claim.cancellation._signal(Cause.CANCELLED)

    def _resubscribe(self) -> None:
        """Renews every claim soon, so that the next stream carries its signals."""
        soon = monotonic() + 1
        for claim in self._claims.values():
            claim.renew_at = min(claim.renew_at, soon)
        self._schedule(soon)

    def close(self) -> None:
        """Marks every claim as lost."""
        for claim in list(self._claims.values()):
            self.lose(claim, "the client was closed")

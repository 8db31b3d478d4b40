"""The operations behind both APIs. _runtime.py says on which thread each runs."""

import asyncio
import math
import os
import socket
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import cached_property, partial
from time import monotonic

from ._arguments import new_key
from ._batches import split
from ._claim import Claim, Outcome
from ._codes import Code, DeadReason, MessageState
from ._declarer import Declarer, log_differences
from ._enums import Action
from ._errors import (
    MessageFailedError,
    QueueBoxError,
    ResultDroppedError,
    WaitTimeoutError,
    enum_name,
    unusable,
)
from ._isolation import Isolation
from ._renewer import Renewer
from ._runtime import log, resolve
from ._settler import Settler
from ._statements import SqlOptions, Work, set_reference
from ._tracing import Tracer
from ._transport import Observer, Transport, backoff
from ._values import Declaration, SettingDifference
from .v1 import message_pb2
from .v1.producer_service_pb2 import (
    BatchEnqueueRequest,
    CancelRequest,
    DeclareQueueRequest,
    EnqueueRequest,
    EnqueueResponse,
    WaitMessageRequest,
    WaitMessageResponse,
)
from .v1.worker_service_pb2 import EMPTY_REASON_QUEUE_UNKNOWN, ClaimRequest, ClaimResponse


class Core:
    def __init__(
        self,
        transport: Transport,
        worker_id: str,
        tracer: Tracer | None,
        sql: SqlOptions,
        generate_keys: bool,
    ) -> None:
        self.transport = transport
        self.runtime = transport.runtime
        self._worker_id = worker_id
        self.tracer = tracer
        self.declarer = Declarer(transport)
        self.renewer = Renewer(transport)
        self.settler = Settler(transport, self.renewer, tracer)
        # The queue and ID of each message whose handler is running, in any worker (K8).
        self.running: set[tuple[str, str]] = set()
        # All workers share it, because a crash ends them all.
        self.isolation = Isolation()
        self._sql = sql
        self._generate_keys = generate_keys
        self._unknown_queues: set[str] = set()

    def close(self, *, wait: bool = True) -> None:
        """Stops the background declarations and the client thread.

        It runs on the caller's thread, and with `wait` it blocks that thread while they finish.
        """
        self.declarer.close(wait=wait)
        self.runtime.close(wait=wait)

    @cached_property
    def worker_id(self) -> str:
        """The name under which this client claims messages.

        The default contains the process ID. It is chosen on first use, because the processes of a
        pre-fork server inherit one client.
        """
        return self._worker_id or f"{socket.gethostname()}-{os.getpid()}-{uuid.uuid4().hex[:6]}"

    async def enqueue(self, request: EnqueueRequest) -> EnqueueResponse:
        return (await self._enqueue([request], batch=False))[0]

    async def enqueue_batch(self, requests: list[EnqueueRequest]) -> list[EnqueueResponse]:
        return await self._enqueue(requests, batch=True) if requests else []

    async def start_batch(self, requests: list[EnqueueRequest]) -> list[EnqueueResponse]:
        responses: list[EnqueueResponse] = []
        for part in split(requests):
            try:
                responses += await self.enqueue_batch(part)
            except QueueBoxError as error:
                key = requests[-1].idempotency_key
                error.outcome_unknown |= bool(responses)
                error.metadata["batch_key"] = key
                error.args = (f"{error} (batch key {key})",)
                raise
        return responses

    async def _enqueue(self, requests: list[EnqueueRequest], batch: bool) -> list[EnqueueResponse]:
        keyless = [i for i, request in enumerate(requests) if not request.idempotency_key]
        for i in keyless if self._generate_keys else ():
            requests[i].idempotency_key = new_key("auto-")

        call = partial(self.transport.call, idempotent=self._generate_keys or not keyless)
        with self.tracer.sending(requests) if self.tracer else nullcontext():
            if batch:
                response = await call("BatchEnqueue", BatchEnqueueRequest(requests=requests))
            responses = list(response.responses) if batch else [await call("Enqueue", requests[0])]
            self._check_enqueued(responses, len(requests))

        # A generated key can match only an earlier try of this call, which is not a duplicate.
        for i in keyless:
            responses[i].duplicate = False
        return responses

    async def declare(
        self, request: DeclareQueueRequest, observe: Observer | None = None
    ) -> Declaration:
        """Declares a queue. A worker passes `observe`, and outlasts an outage."""
        if observe:
            response, _ = await self.transport.poll("DeclareQueue", request, 0, observe=observe)
        else:
            response = await self.transport.call("DeclareQueue", request)
        log_differences(request.queue, response)

        differences = (
            SettingDifference(d.field, d.declared, d.stored) for d in response.differences
        )
        return Declaration(response.applied, tuple(differences))

    def _check_enqueued(self, responses: Sequence[EnqueueResponse], count: int) -> None:
        if len(responses) != count or not all(response.message_id for response in responses):
            raise QueueBoxError(
                f"the response from {self.transport.endpoint.address} does not have one ID for "
                "each message; check that it is a QueueBox server",
                Code.INTERNAL,
                metadata={"outcome": "unknown"},
            )

    async def cancel(self, request: CancelRequest) -> MessageState:
        return message_state((await self.transport.call("Cancel", request)).state)

    async def wait(self, request: WaitMessageRequest, timeout: float | None) -> bytes:
        end = math.inf if timeout is None else monotonic() + timeout
        max_outage = self.transport.timeout if timeout is None else math.inf
        while True:
            response, _ = await self.transport.poll(
                "WaitMessage", request, end, max_outage=max_outage, retry_until=end
            )

            state = message_state(response.state)
            if result_dropped(response):
                raise ResultDroppedError(
                    f"message {response.message_id} completed, but its result was dropped: "
                    f"{response.last_error}",
                    Code.FAILED_PRECONDITION,
                )
            if state is MessageState.COMPLETED:
                return bytes(response.result)

            summary = f"message {response.message_id} is {state}"
            if response.refused:
                summary = "the server refused the message"
            if response.replaced_by:
                summary += f", replaced by message {response.replaced_by}"
            if response.finished:
                error = MessageFailedError(
                    f"{summary}: {response.last_error}".removesuffix(": "), Code.FAILED_PRECONDITION
                )
                error.state, error.replaced_by = state, response.replaced_by
                error.dead_reason = dead_reason(response.dead_reason)
                error.reason_code, error.last_error = response.reason_code, response.last_error
                raise error

            if monotonic() >= end:
                raise WaitTimeoutError(f"{summary} after {timeout:g} s", Code.DEADLINE_EXCEEDED)
            # If the message is deleted, its idempotency key can refer to a new message.
            request.message_id, request.idempotency_key = response.message_id, ""
            await asyncio.sleep(backoff(1))

    async def claim(
        self,
        queue: str,
        count: int,
        lease_ms: int,
        wait: float,
        max_outage: float,
        observe: Observer = lambda _: None,
    ) -> list[Claim]:
        """Claims up to `count` messages and starts renewing them."""
        request = ClaimRequest(
            queue=queue, max_messages=count, lease_ms=lease_ms, worker_id=self.worker_id
        )
        end, early_responses = monotonic() + wait, 0
        while True:
            request.claim_id = str(uuid.uuid4())
            try:
                response, sent = await self.transport.poll(
                    "Claim", request, end, max_outage=max_outage, observe=observe
                )
            except asyncio.CancelledError:
                await self._undo_claim(request)
                raise

            if (
                response.empty_reason == EMPTY_REASON_QUEUE_UNKNOWN
                and queue not in self._unknown_queues
            ):
                self._unknown_queues.add(queue)
                log.warning(
                    "queue %r does not exist; check the name, or enqueue to create it", queue
                )

            if response.messages or monotonic() >= end:
                return self._hold(request, response, sent)
            if monotonic() - sent < 0.25:  # A draining server responds without waiting.
                await asyncio.sleep(min(backoff(early_responses), end - monotonic()))
                early_responses += 1

    async def _undo_claim(self, request: ClaimRequest) -> None:
        """Replays a cancelled Claim (C14), whose response may have been sent, and releases it."""
        request.wait_ms, sent = 0, monotonic()
        with suppress(QueueBoxError):
            response = await self.transport.send("Claim", request, self.transport.timeout)
            releases = [
                self.settle(c, Outcome(Action.RELEASE)) for c in self._hold(request, response, sent)
            ]
            await asyncio.gather(*releases, return_exceptions=True)

    def _hold(self, request: ClaimRequest, response: ClaimResponse, sent: float) -> list[Claim]:
        queue, lease = request.queue, request.lease_ms / 1000
        claims = [Claim(queue, claimed, lease, sent) for claimed in response.messages]
        for claim in claims:
            self.renewer.add(claim)
        return claims

    async def settle(self, claim: Claim, outcome: Outcome) -> None:
        if claim.detached and outcome.action is Action.COMPLETE:
            raise unusable(
                "complete cannot follow complete_in; repeat the transaction or call retry"
            )
        done: asyncio.Future[QueueBoxError | None] = asyncio.Future()
        self.settler.settle(claim, outcome, lambda _claim, _outcome, error: resolve(done, error))
        if error := await done:
            raise error

    @contextmanager
    def enqueuing(self, request: EnqueueRequest) -> Iterator[Work]:
        """Surrounds a transactional enqueue. It runs on the caller's thread and makes no call."""
        set_reference(request)
        with self.tracer.sending([request]) if self.tracer else nullcontext():
            yield Work(self._sql, [request])

    async def detach(self, claim: Claim, outcome: Outcome) -> Work:
        """Prepares a claim for a transaction, and returns the work that completes it."""
        for request in outcome.follow_ups:
            set_reference(request)

        completion = (claim.queue, claim.id, claim.token, outcome.result)
        parent = message_pb2.Message(
            group_key=claim.message.group_key,
            batch_key=claim.message.batch_key,
            batch_queue=claim.message.batch_queue,
        )
        work = Work(self._sql, outcome.follow_ups, completion, parent)

        try:
            await self.renewer.detach(claim)
        except QueueBoxError as error:
            work.error = error  # It is raised where the transaction can be aborted.
        return work


def message_state(state: int) -> MessageState:
    return MessageState(enum_name(message_pb2.MessageState, state, "MESSAGE_STATE_"))


def result_dropped(response: WaitMessageResponse) -> bool:
    completed = response.state == message_pb2.MESSAGE_STATE_COMPLETED
    return completed and response.reason_code == "result_dropped"


def dead_reason(reason: int) -> DeadReason:
    return DeadReason(enum_name(message_pb2.DeadReason, reason, "DEAD_REASON_"))

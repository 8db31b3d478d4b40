"""The state of one claim, and the ways to settle it."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from time import monotonic
from typing import Any, Literal

from ._cancellation import Cancellation
from ._enums import Action
from ._errors import sanitize
from ._values import TASK_ATTRIBUTE
from .v1.producer_service_pb2 import EnqueueRequest
from .v1.worker_service_pb2 import ClaimedMessage, SettleItem


class Claim:
    """A claimed message. Times are monotonic seconds."""

    def __init__(self, queue: str, claimed: ClaimedMessage, lease: float, sent: float) -> None:
        remaining, received = claimed.lease_remaining_ms / 1000, monotonic()
        self.queue = queue
        self.message = claimed.message
        self.id = self.message.message_id
        self.token = claimed.claim_token
        self.state: Literal["held", "settled", "lost"] = "held"
        # True once a client transaction may have locked or completed the message.
        self.detached = False
        self.cancellation = Cancellation()

        self.lease = max(lease, remaining)
        # The response may have waited in a buffer, but the lease began after the request was sent.
        self.deadline = sent + remaining
        self.start_by = self.deadline - self.lease / 5
        self.confirm_by = received + self.lease
        # The only fields that a handler's thread writes: when the middleware began, and whether the
        # handler itself has started.
        self.began_at: float | None = None
        self.started = False
        self.changed = asyncio.Event()

        # Renew early, because the server sends signals only for claims that were renewed.
        # The interval counts from the request, so after a long poll it has already passed.
        delay = max(sent + remaining / 3 - received, min(remaining / 3, 0.1))
        self.renew_at = received + min(delay, (self.deadline - received) / 2, 1)
        self.renewal: asyncio.Task[None] | None = None
        self.renewal_failures = 0
        self.span: Any = None

    def __str__(self) -> str:
        text = f"message {self.id} in queue {self.queue!r}"
        task = self.message.attributes.get(TASK_ATTRIBUTE)
        return f"{text} (task {task!r})" if task else text

    @property
    def expiry(self) -> float:
        """When the claim counts as lost. Until it starts, a renewal can still confirm it."""
        return self.deadline if self.started else max(self.deadline, self.confirm_by)


@dataclass(slots=True, repr=False)
class Outcome:
    """A settlement to send."""

    action: Action
    error: str = ""
    reason_code: str = ""
    delay_ms: int | None = None
    result: bytes = b""
    follow_ups: Sequence[EnqueueRequest] = ()
    error_type: str = ""
    result_error: str = ""
    unhandled_error: str = ""

    @property
    def keeps_place(self) -> bool:
        """Whether this is a plain release, which only a shutdown sends for a running job."""
        return self.action is Action.RELEASE and not self.delay_ms and not self.unhandled_error

    def size(self) -> int:
        """Estimates the encoded size in bytes."""
        size = 512 + len(self.result) + min(len(self.error) + len(self.result_error), 2000)
        return size + sum(f.ByteSize() for f in self.follow_ups) if self.follow_ups else size

    def write(self, claim: Claim, item: SettleItem) -> None:
        request = getattr(item, self.action)
        request.queue, request.message_id, request.claim_token = claim.queue, claim.id, claim.token

        if self.result:
            request.result = self.result
        if self.follow_ups:
            request.follow_ups.extend(self.follow_ups)

        if self.action in (Action.RETRY, Action.DEAD_LETTER):
            # Without a last error, the message would look as if it had crashed its worker (K19).
            request.error = sanitize(self.error) or "failed without an error text"
        if self.result_error:
            request.result_error = sanitize(self.result_error)
        if self.unhandled_error:
            request.unhandled_error = sanitize(self.unhandled_error)
        if self.reason_code:
            request.reason_code = sanitize(self.reason_code, 255)
        if self.delay_ms is not None:
            request.delay_ms = self.delay_ms

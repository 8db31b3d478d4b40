"""Settings and reports of the public API."""

from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Generic

from ._arguments import Duration, milliseconds
from ._codecs import R
from ._codes import DeadReason, MessageState
from ._enums import StrEnum
from ._errors import QueueBoxError, invalid
from .v1.producer_service_pb2 import DeclareQueueRequest

TASK_ATTRIBUTE = "queuebox-task"
ANY_TASK = "*"


@dataclass(frozen=True, kw_only=True)
class QueueSettings:
    """What a queue should have. None declares nothing, and a limit of 0 is unlimited."""

    max_attempts: int | None = None
    min_backoff: Duration | None = None
    max_backoff: Duration | None = None
    multiplier: float | None = None
    jitter: float | None = None
    default_lease: Duration | None = None
    max_in_flight: int | None = None
    max_claims_per_second: float | None = None
    block_on_dead: bool | None = None
    max_in_flight_per_group: int | None = None
    max_claims_per_second_per_group: float | None = None

    def __post_init__(self) -> None:
        self._request("")  # A wrong type must fail here, and not in the first enqueue.

    def _request(self, queue: str) -> DeclareQueueRequest:
        request = DeclareQueueRequest(queue=queue)
        for name, value in vars(self).items():
            if value is not None:
                if not hasattr(request, name):
                    name, value = f"{name}_ms", milliseconds(name, value)
                try:
                    setattr(request, name, value)
                except (TypeError, ValueError) as error:
                    raise invalid(name, f"is invalid: {error}") from None
        return request


@dataclass(frozen=True)
class SettingDifference:
    """A setting, such as "max_attempts", whose value in effect is not the declared one."""

    field: str
    declared: str
    stored: str


@dataclass(frozen=True)
class Declaration:
    """The result of `Queue.declare`."""

    applied: bool
    """Whether the call created the queue or changed its declaration."""
    differences: tuple[SettingDifference, ...] = ()
    """The declared settings that the queue does not have."""


@dataclass(frozen=True)
class MessageSnapshot(Generic[R]):
    """A message's current state. `last_error` may be from an earlier attempt.

    If a completed message's result could not be stored, `reason_code` is "result_dropped".
    """

    id: str
    state: MessageState
    finished: bool
    result: R | None
    dead_reason: DeadReason
    reason_code: str
    last_error: str
    progress: str = ""
    """The latest text from `Job.report_progress` or `Job.save_checkpoint`."""
    replaced_by: str = ""
    """The ID of the message whose enqueue cancelled this one with `replace_pending`."""
    attempt: int = 0
    """The number of attempts so far, including one that is running."""
    create_time: datetime | None = None
    claim_time: datetime | None = None
    """When the latest attempt began."""
    finish_time: datetime | None = None
    refused: bool = False
    """True if the server refused what `enqueue_in` committed. It is DEAD, and has no `id`."""


class WorkerState(StrEnum):
    STARTING = "starting"
    RUNNING = "running"
    DISCONNECTED = "disconnected"
    STUCK = "stuck"
    """Every handler of a queue is still running a stop timeout after its cancellation."""
    STOPPING = "stopping"
    STOPPED = "stopped"
    FAILED = "failed"


@dataclass(frozen=True)
class WorkerStatus:
    """`error` is why the worker is disconnected, stuck or failed. `running` counts its handlers."""

    state: WorkerState
    healthy: bool
    """Whether the state is RUNNING. A server outage clears it, so it is no liveness probe."""
    error: QueueBoxError | None
    running: int


def optional_time(message: Any, name: str) -> datetime | None:
    return getattr(message, name).ToDatetime(timezone.utc) if message.HasField(name) else None

"""Client and worker for QueueBox. Durations are seconds or timedelta values."""

from ._aio import AsyncClient, AsyncEnqueued, AsyncHandle, AsyncQueue, AsyncStartedBatch
from ._arguments import EnqueueOptions, NewMessage
from ._batches import Batch, BatchOutcome, Member
from ._cancellation import Cancellation, Cause
from ._codecs import Codec, JsonCodec, PydanticCodec
from ._codes import Code, DeadReason, ErrorReason, MessageState, MessageStatus
from ._errors import (
    Cancelled,
    ClaimLostError,
    MessageFailedError,
    QueueBoxError,
    ResultDroppedError,
    WaitTimeoutError,
)
from ._handler import Middleware, Reject, RetryAfter, Snooze
from ._job import Job
from ._messages import ListedMessage, ListOptions, MessagePage, Selection
from ._retry_policy import RetryPolicy
from ._schedules import Schedule
from ._stats import QueueStats
from ._sync import Client, Enqueued, Handle, Queue, StartedBatch
from ._transport import VERSION
from ._values import (
    Declaration,
    MessageSnapshot,
    QueueSettings,
    SettingDifference,
    WorkerState,
    WorkerStatus,
)
from ._worker import AsyncWorker, Worker

__version__ = VERSION
__all__ = [
    "AsyncClient",
    "AsyncEnqueued",
    "AsyncHandle",
    "AsyncQueue",
    "AsyncStartedBatch",
    "AsyncWorker",
    "Batch",
    "BatchOutcome",
    "Cancellation",
    "Cancelled",
    "Cause",
    "ClaimLostError",
    "Client",
    "Code",
    "Codec",
    "DeadReason",
    "Declaration",
    "EnqueueOptions",
    "Enqueued",
    "ErrorReason",
    "Handle",
    "Job",
    "JsonCodec",
    "ListOptions",
    "ListedMessage",
    "Member",
    "MessageFailedError",
    "MessagePage",
    "MessageSnapshot",
    "MessageState",
    "MessageStatus",
    "Middleware",
    "NewMessage",
    "PydanticCodec",
    "Queue",
    "QueueBoxError",
    "QueueSettings",
    "QueueStats",
    "Reject",
    "ResultDroppedError",
    "RetryAfter",
    "RetryPolicy",
    "Schedule",
    "Selection",
    "SettingDifference",
    "Snooze",
    "StartedBatch",
    "WaitTimeoutError",
    "Worker",
    "WorkerState",
    "WorkerStatus",
]

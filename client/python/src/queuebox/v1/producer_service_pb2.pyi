from google.protobuf import timestamp_pb2 as _timestamp_pb2
from queuebox.v1 import message_pb2 as _message_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EnqueueRequest(_message.Message):
    __slots__ = ("queue", "payload", "content_type", "attributes", "idempotency_key", "ordering_key", "priority", "delay_ms", "available_time", "max_attempts", "expire_time", "metadata", "group_key", "replace_pending", "max_delay_ms", "batch_key", "batch_queue", "after_batch", "require_success", "leave_group", "leave_batch")
    class AttributesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    REPLACE_PENDING_FIELD_NUMBER: _ClassVar[int]
    MAX_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    BATCH_QUEUE_FIELD_NUMBER: _ClassVar[int]
    AFTER_BATCH_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_SUCCESS_FIELD_NUMBER: _ClassVar[int]
    LEAVE_GROUP_FIELD_NUMBER: _ClassVar[int]
    LEAVE_BATCH_FIELD_NUMBER: _ClassVar[int]
    queue: str
    payload: bytes
    content_type: str
    attributes: _containers.ScalarMap[str, str]
    idempotency_key: str
    ordering_key: str
    priority: int
    delay_ms: int
    available_time: _timestamp_pb2.Timestamp
    max_attempts: int
    expire_time: _timestamp_pb2.Timestamp
    metadata: _containers.ScalarMap[str, str]
    group_key: str
    replace_pending: bool
    max_delay_ms: int
    batch_key: str
    batch_queue: str
    after_batch: str
    require_success: bool
    leave_group: bool
    leave_batch: bool
    def __init__(self, queue: _Optional[str] = ..., payload: _Optional[bytes] = ..., content_type: _Optional[str] = ..., attributes: _Optional[_Mapping[str, str]] = ..., idempotency_key: _Optional[str] = ..., ordering_key: _Optional[str] = ..., priority: _Optional[int] = ..., delay_ms: _Optional[int] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., max_attempts: _Optional[int] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., metadata: _Optional[_Mapping[str, str]] = ..., group_key: _Optional[str] = ..., replace_pending: bool = ..., max_delay_ms: _Optional[int] = ..., batch_key: _Optional[str] = ..., batch_queue: _Optional[str] = ..., after_batch: _Optional[str] = ..., require_success: bool = ..., leave_group: bool = ..., leave_batch: bool = ...) -> None: ...

class EnqueueResponse(_message.Message):
    __slots__ = ("message_id", "duplicate", "state", "server_time")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    duplicate: bool
    state: _message_pb2.MessageState
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, message_id: _Optional[str] = ..., duplicate: bool = ..., state: _Optional[_Union[_message_pb2.MessageState, str]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class BatchEnqueueRequest(_message.Message):
    __slots__ = ("requests",)
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedCompositeFieldContainer[EnqueueRequest]
    def __init__(self, requests: _Optional[_Iterable[_Union[EnqueueRequest, _Mapping]]] = ...) -> None: ...

class BatchEnqueueResponse(_message.Message):
    __slots__ = ("responses", "server_time")
    RESPONSES_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    responses: _containers.RepeatedCompositeFieldContainer[EnqueueResponse]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, responses: _Optional[_Iterable[_Union[EnqueueResponse, _Mapping]]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class CancelRequest(_message.Message):
    __slots__ = ("queue", "message_id", "idempotency_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    idempotency_key: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class CancelResponse(_message.Message):
    __slots__ = ("state", "server_time")
    STATE_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    state: _message_pb2.MessageState
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, state: _Optional[_Union[_message_pb2.MessageState, str]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class WaitMessageRequest(_message.Message):
    __slots__ = ("queue", "message_id", "idempotency_key", "wait_ms")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    idempotency_key: str
    wait_ms: int
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class WaitMessageResponse(_message.Message):
    __slots__ = ("message_id", "finished", "state", "result", "dead_reason", "reason_code", "last_error", "server_time", "replaced_by", "progress", "attempt", "create_time", "claim_time", "finish_time", "refused")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    DEAD_REASON_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    REPLACED_BY_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TIME_FIELD_NUMBER: _ClassVar[int]
    FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    finished: bool
    state: _message_pb2.MessageState
    result: bytes
    dead_reason: _message_pb2.DeadReason
    reason_code: str
    last_error: str
    server_time: _timestamp_pb2.Timestamp
    replaced_by: str
    progress: str
    attempt: int
    create_time: _timestamp_pb2.Timestamp
    claim_time: _timestamp_pb2.Timestamp
    finish_time: _timestamp_pb2.Timestamp
    refused: bool
    def __init__(self, message_id: _Optional[str] = ..., finished: bool = ..., state: _Optional[_Union[_message_pb2.MessageState, str]] = ..., result: _Optional[bytes] = ..., dead_reason: _Optional[_Union[_message_pb2.DeadReason, str]] = ..., reason_code: _Optional[str] = ..., last_error: _Optional[str] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., replaced_by: _Optional[str] = ..., progress: _Optional[str] = ..., attempt: _Optional[int] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., claim_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., finish_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., refused: bool = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("queue", "batch_key", "unfinished_count", "completed_count", "dead_count", "cancelled_count", "waiting_callback_count", "released", "cancelled", "create_time")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    UNFINISHED_COUNT_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_COUNT_FIELD_NUMBER: _ClassVar[int]
    DEAD_COUNT_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITING_CALLBACK_COUNT_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    batch_key: str
    unfinished_count: int
    completed_count: int
    dead_count: int
    cancelled_count: int
    waiting_callback_count: int
    released: bool
    cancelled: bool
    create_time: _timestamp_pb2.Timestamp
    def __init__(self, queue: _Optional[str] = ..., batch_key: _Optional[str] = ..., unfinished_count: _Optional[int] = ..., completed_count: _Optional[int] = ..., dead_count: _Optional[int] = ..., cancelled_count: _Optional[int] = ..., waiting_callback_count: _Optional[int] = ..., released: bool = ..., cancelled: bool = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class GetBatchRequest(_message.Message):
    __slots__ = ("queue", "batch_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    batch_key: str
    def __init__(self, queue: _Optional[str] = ..., batch_key: _Optional[str] = ...) -> None: ...

class GetBatchResponse(_message.Message):
    __slots__ = ("batch",)
    BATCH_FIELD_NUMBER: _ClassVar[int]
    batch: Batch
    def __init__(self, batch: _Optional[_Union[Batch, _Mapping]] = ...) -> None: ...

class CancelBatchRequest(_message.Message):
    __slots__ = ("queue", "batch_key", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    batch_key: str
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., batch_key: _Optional[str] = ..., resume_token: _Optional[str] = ...) -> None: ...

class CancelBatchResponse(_message.Message):
    __slots__ = ("batch", "more", "resume_token", "skipped_queues")
    BATCH_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_QUEUES_FIELD_NUMBER: _ClassVar[int]
    batch: Batch
    more: bool
    resume_token: str
    skipped_queues: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, batch: _Optional[_Union[Batch, _Mapping]] = ..., more: bool = ..., resume_token: _Optional[str] = ..., skipped_queues: _Optional[_Iterable[str]] = ...) -> None: ...

class AcceptBatchFailuresRequest(_message.Message):
    __slots__ = ("queue", "batch_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    batch_key: str
    def __init__(self, queue: _Optional[str] = ..., batch_key: _Optional[str] = ...) -> None: ...

class AcceptBatchFailuresResponse(_message.Message):
    __slots__ = ("batch",)
    BATCH_FIELD_NUMBER: _ClassVar[int]
    batch: Batch
    def __init__(self, batch: _Optional[_Union[Batch, _Mapping]] = ...) -> None: ...

class DeclareQueueRequest(_message.Message):
    __slots__ = ("queue", "max_attempts", "min_backoff_ms", "max_backoff_ms", "multiplier", "jitter", "default_lease_ms", "max_in_flight", "max_claims_per_second", "block_on_dead", "max_in_flight_per_group", "max_claims_per_second_per_group", "defer_to_workers")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    MIN_BACKOFF_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_BACKOFF_MS_FIELD_NUMBER: _ClassVar[int]
    MULTIPLIER_FIELD_NUMBER: _ClassVar[int]
    JITTER_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIMS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BLOCK_ON_DEAD_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_PER_GROUP_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIMS_PER_SECOND_PER_GROUP_FIELD_NUMBER: _ClassVar[int]
    DEFER_TO_WORKERS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    max_attempts: int
    min_backoff_ms: int
    max_backoff_ms: int
    multiplier: float
    jitter: float
    default_lease_ms: int
    max_in_flight: int
    max_claims_per_second: float
    block_on_dead: bool
    max_in_flight_per_group: int
    max_claims_per_second_per_group: float
    defer_to_workers: bool
    def __init__(self, queue: _Optional[str] = ..., max_attempts: _Optional[int] = ..., min_backoff_ms: _Optional[int] = ..., max_backoff_ms: _Optional[int] = ..., multiplier: _Optional[float] = ..., jitter: _Optional[float] = ..., default_lease_ms: _Optional[int] = ..., max_in_flight: _Optional[int] = ..., max_claims_per_second: _Optional[float] = ..., block_on_dead: bool = ..., max_in_flight_per_group: _Optional[int] = ..., max_claims_per_second_per_group: _Optional[float] = ..., defer_to_workers: bool = ...) -> None: ...

class DeclareQueueResponse(_message.Message):
    __slots__ = ("applied", "differences")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    DIFFERENCES_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    differences: _containers.RepeatedCompositeFieldContainer[SettingDifference]
    def __init__(self, applied: bool = ..., differences: _Optional[_Iterable[_Union[SettingDifference, _Mapping]]] = ...) -> None: ...

class SettingDifference(_message.Message):
    __slots__ = ("field", "declared", "stored")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    DECLARED_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    field: str
    declared: str
    stored: str
    def __init__(self, field: _Optional[str] = ..., declared: _Optional[str] = ..., stored: _Optional[str] = ...) -> None: ...

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MessageState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MESSAGE_STATE_UNSPECIFIED: _ClassVar[MessageState]
    MESSAGE_STATE_PENDING: _ClassVar[MessageState]
    MESSAGE_STATE_PROCESSING: _ClassVar[MessageState]
    MESSAGE_STATE_COMPLETED: _ClassVar[MessageState]
    MESSAGE_STATE_DEAD: _ClassVar[MessageState]
    MESSAGE_STATE_CANCELLED: _ClassVar[MessageState]

class MessageStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MESSAGE_STATUS_UNSPECIFIED: _ClassVar[MessageStatus]
    MESSAGE_STATUS_READY: _ClassVar[MessageStatus]
    MESSAGE_STATUS_SCHEDULED: _ClassVar[MessageStatus]
    MESSAGE_STATUS_RETRYING: _ClassVar[MessageStatus]
    MESSAGE_STATUS_BLOCKED: _ClassVar[MessageStatus]
    MESSAGE_STATUS_RUNNING: _ClassVar[MessageStatus]
    MESSAGE_STATUS_LEASE_EXPIRED: _ClassVar[MessageStatus]
    MESSAGE_STATUS_COMPLETED: _ClassVar[MessageStatus]
    MESSAGE_STATUS_DEAD: _ClassVar[MessageStatus]
    MESSAGE_STATUS_CANCELLED: _ClassVar[MessageStatus]

class DeadReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEAD_REASON_UNSPECIFIED: _ClassVar[DeadReason]
    DEAD_REASON_REJECTED: _ClassVar[DeadReason]
    DEAD_REASON_ATTEMPTS_EXHAUSTED: _ClassVar[DeadReason]
    DEAD_REASON_LEASE_EXPIRED: _ClassVar[DeadReason]
    DEAD_REASON_EXPIRED: _ClassVar[DeadReason]
    DEAD_REASON_IDEMPOTENCY_KEY_REUSED: _ClassVar[DeadReason]

class ErrorReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ERROR_REASON_UNSPECIFIED: _ClassVar[ErrorReason]
    ERROR_REASON_CLAIM_LOST: _ClassVar[ErrorReason]
    ERROR_REASON_CLAIM_SETTLED: _ClassVar[ErrorReason]
    ERROR_REASON_MESSAGE_NOT_FOUND: _ClassVar[ErrorReason]
    ERROR_REASON_QUEUE_NOT_FOUND: _ClassVar[ErrorReason]
    ERROR_REASON_IDEMPOTENCY_KEY_REUSED: _ClassVar[ErrorReason]
    ERROR_REASON_PAYLOAD_TOO_LARGE: _ClassVar[ErrorReason]
    ERROR_REASON_LEASE_OUT_OF_RANGE: _ClassVar[ErrorReason]
    ERROR_REASON_OVERLOADED: _ClassVar[ErrorReason]
    ERROR_REASON_QUEUE_FULL: _ClassVar[ErrorReason]
    ERROR_REASON_STORAGE_UNAVAILABLE: _ClassVar[ErrorReason]
    ERROR_REASON_DRAINING: _ClassVar[ErrorReason]
    ERROR_REASON_CLAIM_ID_REUSED: _ClassVar[ErrorReason]
    ERROR_REASON_INVALID_ARGUMENT: _ClassVar[ErrorReason]
    ERROR_REASON_UNAUTHENTICATED: _ClassVar[ErrorReason]
    ERROR_REASON_PERMISSION_DENIED: _ClassVar[ErrorReason]
    ERROR_REASON_INTERNAL: _ClassVar[ErrorReason]
    ERROR_REASON_UNIMPLEMENTED: _ClassVar[ErrorReason]
    ERROR_REASON_QUEUE_EXISTS: _ClassVar[ErrorReason]
    ERROR_REASON_ETAG_MISMATCH: _ClassVar[ErrorReason]
    ERROR_REASON_MESSAGE_STATE: _ClassVar[ErrorReason]
    ERROR_REASON_QUEUE_LIMIT: _ClassVar[ErrorReason]
    ERROR_REASON_QUEUE_NOT_EMPTY: _ClassVar[ErrorReason]
    ERROR_REASON_PRINCIPAL_LIMIT: _ClassVar[ErrorReason]
    ERROR_REASON_ISSUER_UNAVAILABLE: _ClassVar[ErrorReason]
    ERROR_REASON_SCHEDULE_NOT_FOUND: _ClassVar[ErrorReason]
    ERROR_REASON_SCHEDULE_READ_ONLY: _ClassVar[ErrorReason]
    ERROR_REASON_SCHEDULE_LIMIT: _ClassVar[ErrorReason]
    ERROR_REASON_BATCH_NOT_FOUND: _ClassVar[ErrorReason]
    ERROR_REASON_BATCH_CLOSED: _ClassVar[ErrorReason]

class AttemptOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ATTEMPT_OUTCOME_UNSPECIFIED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_LEASE_EXPIRED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_RETRIED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_REJECTED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_TIMED_OUT: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_REVOKED: _ClassVar[AttemptOutcome]
MESSAGE_STATE_UNSPECIFIED: MessageState
MESSAGE_STATE_PENDING: MessageState
MESSAGE_STATE_PROCESSING: MessageState
MESSAGE_STATE_COMPLETED: MessageState
MESSAGE_STATE_DEAD: MessageState
MESSAGE_STATE_CANCELLED: MessageState
MESSAGE_STATUS_UNSPECIFIED: MessageStatus
MESSAGE_STATUS_READY: MessageStatus
MESSAGE_STATUS_SCHEDULED: MessageStatus
MESSAGE_STATUS_RETRYING: MessageStatus
MESSAGE_STATUS_BLOCKED: MessageStatus
MESSAGE_STATUS_RUNNING: MessageStatus
MESSAGE_STATUS_LEASE_EXPIRED: MessageStatus
MESSAGE_STATUS_COMPLETED: MessageStatus
MESSAGE_STATUS_DEAD: MessageStatus
MESSAGE_STATUS_CANCELLED: MessageStatus
DEAD_REASON_UNSPECIFIED: DeadReason
DEAD_REASON_REJECTED: DeadReason
DEAD_REASON_ATTEMPTS_EXHAUSTED: DeadReason
DEAD_REASON_LEASE_EXPIRED: DeadReason
DEAD_REASON_EXPIRED: DeadReason
DEAD_REASON_IDEMPOTENCY_KEY_REUSED: DeadReason
ERROR_REASON_UNSPECIFIED: ErrorReason
ERROR_REASON_CLAIM_LOST: ErrorReason
ERROR_REASON_CLAIM_SETTLED: ErrorReason
ERROR_REASON_MESSAGE_NOT_FOUND: ErrorReason
ERROR_REASON_QUEUE_NOT_FOUND: ErrorReason
ERROR_REASON_IDEMPOTENCY_KEY_REUSED: ErrorReason
ERROR_REASON_PAYLOAD_TOO_LARGE: ErrorReason
ERROR_REASON_LEASE_OUT_OF_RANGE: ErrorReason
ERROR_REASON_OVERLOADED: ErrorReason
ERROR_REASON_QUEUE_FULL: ErrorReason
ERROR_REASON_STORAGE_UNAVAILABLE: ErrorReason
ERROR_REASON_DRAINING: ErrorReason
ERROR_REASON_CLAIM_ID_REUSED: ErrorReason
ERROR_REASON_INVALID_ARGUMENT: ErrorReason
ERROR_REASON_UNAUTHENTICATED: ErrorReason
ERROR_REASON_PERMISSION_DENIED: ErrorReason
ERROR_REASON_INTERNAL: ErrorReason
ERROR_REASON_UNIMPLEMENTED: ErrorReason
ERROR_REASON_QUEUE_EXISTS: ErrorReason
ERROR_REASON_ETAG_MISMATCH: ErrorReason
ERROR_REASON_MESSAGE_STATE: ErrorReason
ERROR_REASON_QUEUE_LIMIT: ErrorReason
ERROR_REASON_QUEUE_NOT_EMPTY: ErrorReason
ERROR_REASON_PRINCIPAL_LIMIT: ErrorReason
ERROR_REASON_ISSUER_UNAVAILABLE: ErrorReason
ERROR_REASON_SCHEDULE_NOT_FOUND: ErrorReason
ERROR_REASON_SCHEDULE_READ_ONLY: ErrorReason
ERROR_REASON_SCHEDULE_LIMIT: ErrorReason
ERROR_REASON_BATCH_NOT_FOUND: ErrorReason
ERROR_REASON_BATCH_CLOSED: ErrorReason
ATTEMPT_OUTCOME_UNSPECIFIED: AttemptOutcome
ATTEMPT_OUTCOME_LEASE_EXPIRED: AttemptOutcome
ATTEMPT_OUTCOME_RETRIED: AttemptOutcome
ATTEMPT_OUTCOME_REJECTED: AttemptOutcome
ATTEMPT_OUTCOME_TIMED_OUT: AttemptOutcome
ATTEMPT_OUTCOME_REVOKED: AttemptOutcome

class Message(_message.Message):
    __slots__ = ("message_id", "queue", "idempotency_key", "payload", "content_type", "attributes", "ordering_key", "priority", "state", "attempt", "max_attempts", "create_time", "available_time", "expire_time", "last_error", "dead_reason", "worker_id", "lease_expire_time", "payload_bytes", "result", "reason_code", "claim_time", "finish_time", "failed_attempts", "blocked", "metadata", "group_key", "replaced_by", "checkpoint", "progress", "status", "task", "error_group", "payload_preview", "max_attempts_inherited", "blocks_ordering_key", "batch_key", "batch_queue", "after_batch", "require_success", "batch_outcome", "replace_pending")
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
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    DEAD_REASON_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_BYTES_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TIME_FIELD_NUMBER: _ClassVar[int]
    FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    FAILED_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    REPLACED_BY_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ERROR_GROUP_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_PREVIEW_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_INHERITED_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    BATCH_QUEUE_FIELD_NUMBER: _ClassVar[int]
    AFTER_BATCH_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_SUCCESS_FIELD_NUMBER: _ClassVar[int]
    BATCH_OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REPLACE_PENDING_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    queue: str
    idempotency_key: str
    payload: bytes
    content_type: str
    attributes: _containers.ScalarMap[str, str]
    ordering_key: str
    priority: int
    state: MessageState
    attempt: int
    max_attempts: int
    create_time: _timestamp_pb2.Timestamp
    available_time: _timestamp_pb2.Timestamp
    expire_time: _timestamp_pb2.Timestamp
    last_error: str
    dead_reason: DeadReason
    worker_id: str
    lease_expire_time: _timestamp_pb2.Timestamp
    payload_bytes: int
    result: bytes
    reason_code: str
    claim_time: _timestamp_pb2.Timestamp
    finish_time: _timestamp_pb2.Timestamp
    failed_attempts: _containers.RepeatedCompositeFieldContainer[FailedAttempt]
    blocked: bool
    metadata: _containers.ScalarMap[str, str]
    group_key: str
    replaced_by: str
    checkpoint: bytes
    progress: str
    status: MessageStatus
    task: str
    error_group: str
    payload_preview: bytes
    max_attempts_inherited: bool
    blocks_ordering_key: bool
    batch_key: str
    batch_queue: str
    after_batch: str
    require_success: bool
    batch_outcome: BatchOutcome
    replace_pending: bool
    def __init__(self, message_id: _Optional[str] = ..., queue: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., payload: _Optional[bytes] = ..., content_type: _Optional[str] = ..., attributes: _Optional[_Mapping[str, str]] = ..., ordering_key: _Optional[str] = ..., priority: _Optional[int] = ..., state: _Optional[_Union[MessageState, str]] = ..., attempt: _Optional[int] = ..., max_attempts: _Optional[int] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., last_error: _Optional[str] = ..., dead_reason: _Optional[_Union[DeadReason, str]] = ..., worker_id: _Optional[str] = ..., lease_expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., payload_bytes: _Optional[int] = ..., result: _Optional[bytes] = ..., reason_code: _Optional[str] = ..., claim_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., finish_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., failed_attempts: _Optional[_Iterable[_Union[FailedAttempt, _Mapping]]] = ..., blocked: bool = ..., metadata: _Optional[_Mapping[str, str]] = ..., group_key: _Optional[str] = ..., replaced_by: _Optional[str] = ..., checkpoint: _Optional[bytes] = ..., progress: _Optional[str] = ..., status: _Optional[_Union[MessageStatus, str]] = ..., task: _Optional[str] = ..., error_group: _Optional[str] = ..., payload_preview: _Optional[bytes] = ..., max_attempts_inherited: bool = ..., blocks_ordering_key: bool = ..., batch_key: _Optional[str] = ..., batch_queue: _Optional[str] = ..., after_batch: _Optional[str] = ..., require_success: bool = ..., batch_outcome: _Optional[_Union[BatchOutcome, _Mapping]] = ..., replace_pending: bool = ...) -> None: ...

class BatchOutcome(_message.Message):
    __slots__ = ("completed_count", "dead_count", "cancelled_count")
    COMPLETED_COUNT_FIELD_NUMBER: _ClassVar[int]
    DEAD_COUNT_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    completed_count: int
    dead_count: int
    cancelled_count: int
    def __init__(self, completed_count: _Optional[int] = ..., dead_count: _Optional[int] = ..., cancelled_count: _Optional[int] = ...) -> None: ...

class FailedAttempt(_message.Message):
    __slots__ = ("attempt", "worker_id", "claim_time", "end_time", "outcome", "error")
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TIME_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    attempt: int
    worker_id: str
    claim_time: _timestamp_pb2.Timestamp
    end_time: _timestamp_pb2.Timestamp
    outcome: AttemptOutcome
    error: str
    def __init__(self, attempt: _Optional[int] = ..., worker_id: _Optional[str] = ..., claim_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., end_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., outcome: _Optional[_Union[AttemptOutcome, str]] = ..., error: _Optional[str] = ...) -> None: ...

class ItemError(_message.Message):
    __slots__ = ("code", "reason", "message", "metadata")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: ErrorReason
    message: str
    metadata: _containers.ScalarMap[str, str]
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[_Union[ErrorReason, str]] = ..., message: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ...) -> None: ...

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from queuebox.v1 import message_pb2 as _message_pb2
from queuebox.v1 import producer_service_pb2 as _producer_service_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EmptyReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EMPTY_REASON_UNSPECIFIED: _ClassVar[EmptyReason]
    EMPTY_REASON_NONE_READY: _ClassVar[EmptyReason]
    EMPTY_REASON_PAUSED: _ClassVar[EmptyReason]
    EMPTY_REASON_IN_FLIGHT_LIMIT: _ClassVar[EmptyReason]
    EMPTY_REASON_RATE_LIMIT: _ClassVar[EmptyReason]
    EMPTY_REASON_DRAINING: _ClassVar[EmptyReason]
    EMPTY_REASON_QUEUE_UNKNOWN: _ClassVar[EmptyReason]
    EMPTY_REASON_DEADLINE_TOO_SHORT: _ClassVar[EmptyReason]

class SettleOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SETTLE_OUTCOME_UNSPECIFIED: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_COMPLETED: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_RETRIED: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_DEAD: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_RELEASED: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_CANCELLED: _ClassVar[SettleOutcome]
EMPTY_REASON_UNSPECIFIED: EmptyReason
EMPTY_REASON_NONE_READY: EmptyReason
EMPTY_REASON_PAUSED: EmptyReason
EMPTY_REASON_IN_FLIGHT_LIMIT: EmptyReason
EMPTY_REASON_RATE_LIMIT: EmptyReason
EMPTY_REASON_DRAINING: EmptyReason
EMPTY_REASON_QUEUE_UNKNOWN: EmptyReason
EMPTY_REASON_DEADLINE_TOO_SHORT: EmptyReason
SETTLE_OUTCOME_UNSPECIFIED: SettleOutcome
SETTLE_OUTCOME_COMPLETED: SettleOutcome
SETTLE_OUTCOME_RETRIED: SettleOutcome
SETTLE_OUTCOME_DEAD: SettleOutcome
SETTLE_OUTCOME_RELEASED: SettleOutcome
SETTLE_OUTCOME_CANCELLED: SettleOutcome

class ClaimRequest(_message.Message):
    __slots__ = ("queue", "lease_ms", "max_messages", "wait_ms", "worker_id", "claim_id", "max_bytes")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_ID_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    queue: str
    lease_ms: int
    max_messages: int
    wait_ms: int
    worker_id: str
    claim_id: str
    max_bytes: int
    def __init__(self, queue: _Optional[str] = ..., lease_ms: _Optional[int] = ..., max_messages: _Optional[int] = ..., wait_ms: _Optional[int] = ..., worker_id: _Optional[str] = ..., claim_id: _Optional[str] = ..., max_bytes: _Optional[int] = ...) -> None: ...

class ClaimedMessage(_message.Message):
    __slots__ = ("message", "claim_token", "lease_expire_time", "lease_remaining_ms")
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEASE_EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    message: _message_pb2.Message
    claim_token: str
    lease_expire_time: _timestamp_pb2.Timestamp
    lease_remaining_ms: int
    def __init__(self, message: _Optional[_Union[_message_pb2.Message, _Mapping]] = ..., claim_token: _Optional[str] = ..., lease_expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., lease_remaining_ms: _Optional[int] = ...) -> None: ...

class ClaimResponse(_message.Message):
    __slots__ = ("messages", "empty_reason", "replayed", "server_time")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    EMPTY_REASON_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[ClaimedMessage]
    empty_reason: EmptyReason
    replayed: bool
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, messages: _Optional[_Iterable[_Union[ClaimedMessage, _Mapping]]] = ..., empty_reason: _Optional[_Union[EmptyReason, str]] = ..., replayed: bool = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class RenewRequest(_message.Message):
    __slots__ = ("queue", "message_id", "claim_token", "lease_ms", "checkpoint", "checkpoint_sequence", "progress")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    claim_token: str
    lease_ms: int
    checkpoint: bytes
    checkpoint_sequence: int
    progress: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., lease_ms: _Optional[int] = ..., checkpoint: _Optional[bytes] = ..., checkpoint_sequence: _Optional[int] = ..., progress: _Optional[str] = ...) -> None: ...

class RenewResponse(_message.Message):
    __slots__ = ("lease_expire_time", "lease_remaining_ms", "cancel_requested", "server_time", "lease_capped")
    LEASE_EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    CANCEL_REQUESTED_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    LEASE_CAPPED_FIELD_NUMBER: _ClassVar[int]
    lease_expire_time: _timestamp_pb2.Timestamp
    lease_remaining_ms: int
    cancel_requested: bool
    server_time: _timestamp_pb2.Timestamp
    lease_capped: bool
    def __init__(self, lease_expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., lease_remaining_ms: _Optional[int] = ..., cancel_requested: bool = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., lease_capped: bool = ...) -> None: ...

class RenewItem(_message.Message):
    __slots__ = ("message_id", "claim_token", "lease_ms")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    claim_token: str
    lease_ms: int
    def __init__(self, message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., lease_ms: _Optional[int] = ...) -> None: ...

class RenewResult(_message.Message):
    __slots__ = ("message_id", "claim_token", "renewed", "error")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    RENEWED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    claim_token: str
    renewed: RenewResponse
    error: _message_pb2.ItemError
    def __init__(self, message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., renewed: _Optional[_Union[RenewResponse, _Mapping]] = ..., error: _Optional[_Union[_message_pb2.ItemError, _Mapping]] = ...) -> None: ...

class BatchRenewRequest(_message.Message):
    __slots__ = ("queue", "items")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    items: _containers.RepeatedCompositeFieldContainer[RenewItem]
    def __init__(self, queue: _Optional[str] = ..., items: _Optional[_Iterable[_Union[RenewItem, _Mapping]]] = ...) -> None: ...

class BatchRenewResponse(_message.Message):
    __slots__ = ("results", "server_time")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[RenewResult]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, results: _Optional[_Iterable[_Union[RenewResult, _Mapping]]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class CompleteRequest(_message.Message):
    __slots__ = ("queue", "message_id", "claim_token", "result", "follow_ups", "result_error")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_UPS_FIELD_NUMBER: _ClassVar[int]
    RESULT_ERROR_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    claim_token: str
    result: bytes
    follow_ups: _containers.RepeatedCompositeFieldContainer[_producer_service_pb2.EnqueueRequest]
    result_error: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., result: _Optional[bytes] = ..., follow_ups: _Optional[_Iterable[_Union[_producer_service_pb2.EnqueueRequest, _Mapping]]] = ..., result_error: _Optional[str] = ...) -> None: ...

class CompleteResponse(_message.Message):
    __slots__ = ("already_settled", "complete_time", "follow_up_message_ids", "server_time")
    ALREADY_SETTLED_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_TIME_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_UP_MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    already_settled: bool
    complete_time: _timestamp_pb2.Timestamp
    follow_up_message_ids: _containers.RepeatedScalarFieldContainer[str]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, already_settled: bool = ..., complete_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., follow_up_message_ids: _Optional[_Iterable[str]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class RetryRequest(_message.Message):
    __slots__ = ("queue", "message_id", "claim_token", "delay_ms", "error", "reason_code")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    claim_token: str
    delay_ms: int
    error: str
    reason_code: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., delay_ms: _Optional[int] = ..., error: _Optional[str] = ..., reason_code: _Optional[str] = ...) -> None: ...

class RetryResponse(_message.Message):
    __slots__ = ("outcome", "available_time", "already_settled", "server_time")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    ALREADY_SETTLED_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    outcome: SettleOutcome
    available_time: _timestamp_pb2.Timestamp
    already_settled: bool
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, outcome: _Optional[_Union[SettleOutcome, str]] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., already_settled: bool = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class DeadLetterRequest(_message.Message):
    __slots__ = ("queue", "message_id", "claim_token", "reason_code", "error")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    claim_token: str
    reason_code: str
    error: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., reason_code: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class DeadLetterResponse(_message.Message):
    __slots__ = ("already_settled", "server_time")
    ALREADY_SETTLED_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    already_settled: bool
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, already_settled: bool = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ReleaseRequest(_message.Message):
    __slots__ = ("queue", "message_id", "claim_token", "delay_ms", "unhandled_error")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    UNHANDLED_ERROR_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    claim_token: str
    delay_ms: int
    unhandled_error: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., delay_ms: _Optional[int] = ..., unhandled_error: _Optional[str] = ...) -> None: ...

class ReleaseResponse(_message.Message):
    __slots__ = ("already_settled", "outcome", "available_time", "server_time")
    ALREADY_SETTLED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    already_settled: bool
    outcome: SettleOutcome
    available_time: _timestamp_pb2.Timestamp
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, already_settled: bool = ..., outcome: _Optional[_Union[SettleOutcome, str]] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class SettleItem(_message.Message):
    __slots__ = ("complete", "retry", "dead_letter", "release")
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    complete: CompleteRequest
    retry: RetryRequest
    dead_letter: DeadLetterRequest
    release: ReleaseRequest
    def __init__(self, complete: _Optional[_Union[CompleteRequest, _Mapping]] = ..., retry: _Optional[_Union[RetryRequest, _Mapping]] = ..., dead_letter: _Optional[_Union[DeadLetterRequest, _Mapping]] = ..., release: _Optional[_Union[ReleaseRequest, _Mapping]] = ...) -> None: ...

class SettleResult(_message.Message):
    __slots__ = ("message_id", "claim_token", "outcome", "already_settled", "error", "available_time", "complete_time", "follow_up_message_ids")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ALREADY_SETTLED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_TIME_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_UP_MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    claim_token: str
    outcome: SettleOutcome
    already_settled: bool
    error: _message_pb2.ItemError
    available_time: _timestamp_pb2.Timestamp
    complete_time: _timestamp_pb2.Timestamp
    follow_up_message_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., outcome: _Optional[_Union[SettleOutcome, str]] = ..., already_settled: bool = ..., error: _Optional[_Union[_message_pb2.ItemError, _Mapping]] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., complete_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., follow_up_message_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class BatchSettleRequest(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[SettleItem]
    def __init__(self, items: _Optional[_Iterable[_Union[SettleItem, _Mapping]]] = ...) -> None: ...

class BatchSettleResponse(_message.Message):
    __slots__ = ("results", "server_time")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[SettleResult]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, results: _Optional[_Iterable[_Union[SettleResult, _Mapping]]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("sequence", "queue", "renewals", "expire_on_close")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RENEWALS_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_ON_CLOSE_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    queue: str
    renewals: _containers.RepeatedCompositeFieldContainer[RenewItem]
    expire_on_close: bool
    def __init__(self, sequence: _Optional[int] = ..., queue: _Optional[str] = ..., renewals: _Optional[_Iterable[_Union[RenewItem, _Mapping]]] = ..., expire_on_close: bool = ...) -> None: ...

class HeartbeatResponse(_message.Message):
    __slots__ = ("sequence", "results", "revocations", "draining", "server_time")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    REVOCATIONS_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    results: _containers.RepeatedCompositeFieldContainer[RenewResult]
    revocations: _containers.RepeatedCompositeFieldContainer[Revocation]
    draining: bool
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, sequence: _Optional[int] = ..., results: _Optional[_Iterable[_Union[RenewResult, _Mapping]]] = ..., revocations: _Optional[_Iterable[_Union[Revocation, _Mapping]]] = ..., draining: bool = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Revocation(_message.Message):
    __slots__ = ("message_id", "claim_token", "claim_lost")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TOKEN_FIELD_NUMBER: _ClassVar[int]
    CLAIM_LOST_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    claim_token: str
    claim_lost: bool
    def __init__(self, message_id: _Optional[str] = ..., claim_token: _Optional[str] = ..., claim_lost: bool = ...) -> None: ...

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from queuebox.v1 import message_pb2 as _message_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class OrderingMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ORDERING_MODE_UNSPECIFIED: _ClassVar[OrderingMode]
    ORDERING_MODE_SKIP_DEAD: _ClassVar[OrderingMode]
    ORDERING_MODE_BLOCK_ON_DEAD: _ClassVar[OrderingMode]

class SettingOwner(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SETTING_OWNER_UNSPECIFIED: _ClassVar[SettingOwner]
    SETTING_OWNER_DEFAULT: _ClassVar[SettingOwner]
    SETTING_OWNER_DECLARATION: _ClassVar[SettingOwner]
    SETTING_OWNER_CONFIGURATION: _ClassVar[SettingOwner]
    SETTING_OWNER_OPERATOR: _ClassVar[SettingOwner]

class SkipReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SKIP_REASON_UNSPECIFIED: _ClassVar[SkipReason]
    SKIP_REASON_LOCKED: _ClassVar[SkipReason]
    SKIP_REASON_CHANGED: _ClassVar[SkipReason]
    SKIP_REASON_CLAIMED: _ClassVar[SkipReason]
    SKIP_REASON_STOP_REQUESTED: _ClassVar[SkipReason]
    SKIP_REASON_ALREADY_DUE: _ClassVar[SkipReason]
    SKIP_REASON_DUE_LATER: _ClassVar[SkipReason]
    SKIP_REASON_WOULD_EXPIRE: _ClassVar[SkipReason]
    SKIP_REASON_CALLBACK: _ClassVar[SkipReason]
    SKIP_REASON_OBSOLETE: _ClassVar[SkipReason]

class QueueCause(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    QUEUE_CAUSE_UNSPECIFIED: _ClassVar[QueueCause]
    QUEUE_CAUSE_HEALTHY: _ClassVar[QueueCause]
    QUEUE_CAUSE_EMPTY: _ClassVar[QueueCause]
    QUEUE_CAUSE_ONLY_DELAYED: _ClassVar[QueueCause]
    QUEUE_CAUSE_PAUSED: _ClassVar[QueueCause]
    QUEUE_CAUSE_NO_WORKERS: _ClassVar[QueueCause]
    QUEUE_CAUSE_WORKERS_BUSY: _ClassVar[QueueCause]
    QUEUE_CAUSE_LONG_RUNNING: _ClassVar[QueueCause]
    QUEUE_CAUSE_KEY_BLOCKED_BY_RUNNING: _ClassVar[QueueCause]
    QUEUE_CAUSE_KEY_BLOCKED_BY_DELAYED: _ClassVar[QueueCause]
    QUEUE_CAUSE_KEY_BLOCKED_BY_DEAD: _ClassVar[QueueCause]
    QUEUE_CAUSE_IN_FLIGHT_LIMIT: _ClassVar[QueueCause]
    QUEUE_CAUSE_RATE_LIMIT: _ClassVar[QueueCause]
    QUEUE_CAUSE_QUEUE_FULL: _ClassVar[QueueCause]
    QUEUE_CAUSE_DESTINATION_FAILING: _ClassVar[QueueCause]
    QUEUE_CAUSE_REFUSED_MESSAGES: _ClassVar[QueueCause]
    QUEUE_CAUSE_GROUP_LIMIT: _ClassVar[QueueCause]
    QUEUE_CAUSE_WAITING_FOR_BATCH: _ClassVar[QueueCause]
    QUEUE_CAUSE_HIGH_FAILURE_RATE: _ClassVar[QueueCause]
    QUEUE_CAUSE_DEAD_LETTERS_GROWING: _ClassVar[QueueCause]
    QUEUE_CAUSE_BACKLOG_GROWING: _ClassVar[QueueCause]
    QUEUE_CAUSE_WORKER_CRASH_LOOPING: _ClassVar[QueueCause]
    QUEUE_CAUSE_SOURCE_DISCONNECTED: _ClassVar[QueueCause]
    QUEUE_CAUSE_SOURCE_SKIPPED_DATA: _ClassVar[QueueCause]
    QUEUE_CAUSE_SOURCE_REJECTING: _ClassVar[QueueCause]
    QUEUE_CAUSE_RELOAD_FAILED: _ClassVar[QueueCause]
    QUEUE_CAUSE_SCHEDULE_MISSED: _ClassVar[QueueCause]
    QUEUE_CAUSE_STAGE_DISABLED: _ClassVar[QueueCause]
    QUEUE_CAUSE_DIAGNOSIS_INCOMPLETE: _ClassVar[QueueCause]
    QUEUE_CAUSE_REPEATED_RELEASES: _ClassVar[QueueCause]
    QUEUE_CAUSE_AWAITING_INGESTION: _ClassVar[QueueCause]
    QUEUE_CAUSE_CALLBACK_HELD: _ClassVar[QueueCause]
    QUEUE_CAUSE_GROUP_PAUSED: _ClassVar[QueueCause]
    QUEUE_CAUSE_RETENTION_TOO_SHORT: _ClassVar[QueueCause]
    QUEUE_CAUSE_SCHEDULE_SUSPENDED: _ClassVar[QueueCause]
    QUEUE_CAUSE_STORAGE_FAILING: _ClassVar[QueueCause]

class ScheduleMissed(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCHEDULE_MISSED_UNSPECIFIED: _ClassVar[ScheduleMissed]
    SCHEDULE_MISSED_LATEST: _ClassVar[ScheduleMissed]
    SCHEDULE_MISSED_ALL: _ClassVar[ScheduleMissed]

class ScheduleOverlap(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCHEDULE_OVERLAP_UNSPECIFIED: _ClassVar[ScheduleOverlap]
    SCHEDULE_OVERLAP_ALLOW: _ClassVar[ScheduleOverlap]
    SCHEDULE_OVERLAP_WAIT: _ClassVar[ScheduleOverlap]
    SCHEDULE_OVERLAP_SKIP: _ClassVar[ScheduleOverlap]
ORDERING_MODE_UNSPECIFIED: OrderingMode
ORDERING_MODE_SKIP_DEAD: OrderingMode
ORDERING_MODE_BLOCK_ON_DEAD: OrderingMode
SETTING_OWNER_UNSPECIFIED: SettingOwner
SETTING_OWNER_DEFAULT: SettingOwner
SETTING_OWNER_DECLARATION: SettingOwner
SETTING_OWNER_CONFIGURATION: SettingOwner
SETTING_OWNER_OPERATOR: SettingOwner
SKIP_REASON_UNSPECIFIED: SkipReason
SKIP_REASON_LOCKED: SkipReason
SKIP_REASON_CHANGED: SkipReason
SKIP_REASON_CLAIMED: SkipReason
SKIP_REASON_STOP_REQUESTED: SkipReason
SKIP_REASON_ALREADY_DUE: SkipReason
SKIP_REASON_DUE_LATER: SkipReason
SKIP_REASON_WOULD_EXPIRE: SkipReason
SKIP_REASON_CALLBACK: SkipReason
SKIP_REASON_OBSOLETE: SkipReason
QUEUE_CAUSE_UNSPECIFIED: QueueCause
QUEUE_CAUSE_HEALTHY: QueueCause
QUEUE_CAUSE_EMPTY: QueueCause
QUEUE_CAUSE_ONLY_DELAYED: QueueCause
QUEUE_CAUSE_PAUSED: QueueCause
QUEUE_CAUSE_NO_WORKERS: QueueCause
QUEUE_CAUSE_WORKERS_BUSY: QueueCause
QUEUE_CAUSE_LONG_RUNNING: QueueCause
QUEUE_CAUSE_KEY_BLOCKED_BY_RUNNING: QueueCause
QUEUE_CAUSE_KEY_BLOCKED_BY_DELAYED: QueueCause
QUEUE_CAUSE_KEY_BLOCKED_BY_DEAD: QueueCause
QUEUE_CAUSE_IN_FLIGHT_LIMIT: QueueCause
QUEUE_CAUSE_RATE_LIMIT: QueueCause
QUEUE_CAUSE_QUEUE_FULL: QueueCause
QUEUE_CAUSE_DESTINATION_FAILING: QueueCause
QUEUE_CAUSE_REFUSED_MESSAGES: QueueCause
QUEUE_CAUSE_GROUP_LIMIT: QueueCause
QUEUE_CAUSE_WAITING_FOR_BATCH: QueueCause
QUEUE_CAUSE_HIGH_FAILURE_RATE: QueueCause
QUEUE_CAUSE_DEAD_LETTERS_GROWING: QueueCause
QUEUE_CAUSE_BACKLOG_GROWING: QueueCause
QUEUE_CAUSE_WORKER_CRASH_LOOPING: QueueCause
QUEUE_CAUSE_SOURCE_DISCONNECTED: QueueCause
QUEUE_CAUSE_SOURCE_SKIPPED_DATA: QueueCause
QUEUE_CAUSE_SOURCE_REJECTING: QueueCause
QUEUE_CAUSE_RELOAD_FAILED: QueueCause
QUEUE_CAUSE_SCHEDULE_MISSED: QueueCause
QUEUE_CAUSE_STAGE_DISABLED: QueueCause
QUEUE_CAUSE_DIAGNOSIS_INCOMPLETE: QueueCause
QUEUE_CAUSE_REPEATED_RELEASES: QueueCause
QUEUE_CAUSE_AWAITING_INGESTION: QueueCause
QUEUE_CAUSE_CALLBACK_HELD: QueueCause
QUEUE_CAUSE_GROUP_PAUSED: QueueCause
QUEUE_CAUSE_RETENTION_TOO_SHORT: QueueCause
QUEUE_CAUSE_SCHEDULE_SUSPENDED: QueueCause
QUEUE_CAUSE_STORAGE_FAILING: QueueCause
SCHEDULE_MISSED_UNSPECIFIED: ScheduleMissed
SCHEDULE_MISSED_LATEST: ScheduleMissed
SCHEDULE_MISSED_ALL: ScheduleMissed
SCHEDULE_OVERLAP_UNSPECIFIED: ScheduleOverlap
SCHEDULE_OVERLAP_ALLOW: ScheduleOverlap
SCHEDULE_OVERLAP_WAIT: ScheduleOverlap
SCHEDULE_OVERLAP_SKIP: ScheduleOverlap

class GetServerInfoRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetServerInfoResponse(_message.Message):
    __slots__ = ("version", "storage", "max_payload_bytes", "max_claim_messages", "max_batch_items", "max_wait_ms", "server_time")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STORAGE_FIELD_NUMBER: _ClassVar[int]
    MAX_PAYLOAD_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIM_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MAX_BATCH_ITEMS_FIELD_NUMBER: _ClassVar[int]
    MAX_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    version: str
    storage: str
    max_payload_bytes: int
    max_claim_messages: int
    max_batch_items: int
    max_wait_ms: int
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, version: _Optional[str] = ..., storage: _Optional[str] = ..., max_payload_bytes: _Optional[int] = ..., max_claim_messages: _Optional[int] = ..., max_batch_items: _Optional[int] = ..., max_wait_ms: _Optional[int] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class WhoAmIRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoAmIResponse(_message.Message):
    __slots__ = ("principal", "credential_id", "grants", "limits", "expire_time")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_ID_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    principal: str
    credential_id: str
    grants: _containers.RepeatedScalarFieldContainer[str]
    limits: PrincipalLimits
    expire_time: _timestamp_pb2.Timestamp
    def __init__(self, principal: _Optional[str] = ..., credential_id: _Optional[str] = ..., grants: _Optional[_Iterable[str]] = ..., limits: _Optional[_Union[PrincipalLimits, _Mapping]] = ..., expire_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class PrincipalLimits(_message.Message):
    __slots__ = ("rate", "waiters", "streams", "queues", "messages")
    RATE_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    rate: float
    waiters: int
    streams: int
    queues: int
    messages: int
    def __init__(self, rate: _Optional[float] = ..., waiters: _Optional[int] = ..., streams: _Optional[int] = ..., queues: _Optional[int] = ..., messages: _Optional[int] = ...) -> None: ...

class GetTransactionSqlRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetTransactionSqlResponse(_message.Message):
    __slots__ = ("contract_version", "dialect", "statements")
    CONTRACT_VERSION_FIELD_NUMBER: _ClassVar[int]
    DIALECT_FIELD_NUMBER: _ClassVar[int]
    STATEMENTS_FIELD_NUMBER: _ClassVar[int]
    contract_version: int
    dialect: str
    statements: _containers.RepeatedCompositeFieldContainer[TransactionSql]
    def __init__(self, contract_version: _Optional[int] = ..., dialect: _Optional[str] = ..., statements: _Optional[_Iterable[_Union[TransactionSql, _Mapping]]] = ...) -> None: ...

class TransactionSql(_message.Message):
    __slots__ = ("name", "sql", "parameters")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SQL_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    sql: str
    parameters: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., sql: _Optional[str] = ..., parameters: _Optional[_Iterable[str]] = ...) -> None: ...

class RetryPolicy(_message.Message):
    __slots__ = ("min_backoff_ms", "max_backoff_ms", "multiplier", "jitter")
    MIN_BACKOFF_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_BACKOFF_MS_FIELD_NUMBER: _ClassVar[int]
    MULTIPLIER_FIELD_NUMBER: _ClassVar[int]
    JITTER_FIELD_NUMBER: _ClassVar[int]
    min_backoff_ms: int
    max_backoff_ms: int
    multiplier: float
    jitter: float
    def __init__(self, min_backoff_ms: _Optional[int] = ..., max_backoff_ms: _Optional[int] = ..., multiplier: _Optional[float] = ..., jitter: _Optional[float] = ...) -> None: ...

class Queue(_message.Message):
    __slots__ = ("queue", "paused", "default_lease_ms", "min_lease_ms", "max_lease_ms", "max_attempts", "retry_policy", "max_in_flight", "max_claims_per_second", "ordering_mode", "completed_retention_ms", "dead_retention_ms", "create_time", "etag", "max_messages", "max_attempt_duration_ms", "max_in_flight_per_group", "max_claims_per_second_per_group", "group_overrides", "owners")
    class GroupOverridesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: GroupLimit
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[GroupLimit, _Mapping]] = ...) -> None: ...
    class OwnersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: SettingOwner
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[SettingOwner, str]] = ...) -> None: ...
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MIN_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_POLICY_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIMS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    ORDERING_MODE_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    DEAD_RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPT_DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_PER_GROUP_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIMS_PER_SECOND_PER_GROUP_FIELD_NUMBER: _ClassVar[int]
    GROUP_OVERRIDES_FIELD_NUMBER: _ClassVar[int]
    OWNERS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    paused: bool
    default_lease_ms: int
    min_lease_ms: int
    max_lease_ms: int
    max_attempts: int
    retry_policy: RetryPolicy
    max_in_flight: int
    max_claims_per_second: float
    ordering_mode: OrderingMode
    completed_retention_ms: int
    dead_retention_ms: int
    create_time: _timestamp_pb2.Timestamp
    etag: str
    max_messages: int
    max_attempt_duration_ms: int
    max_in_flight_per_group: int
    max_claims_per_second_per_group: float
    group_overrides: _containers.MessageMap[str, GroupLimit]
    owners: _containers.ScalarMap[str, SettingOwner]
    def __init__(self, queue: _Optional[str] = ..., paused: bool = ..., default_lease_ms: _Optional[int] = ..., min_lease_ms: _Optional[int] = ..., max_lease_ms: _Optional[int] = ..., max_attempts: _Optional[int] = ..., retry_policy: _Optional[_Union[RetryPolicy, _Mapping]] = ..., max_in_flight: _Optional[int] = ..., max_claims_per_second: _Optional[float] = ..., ordering_mode: _Optional[_Union[OrderingMode, str]] = ..., completed_retention_ms: _Optional[int] = ..., dead_retention_ms: _Optional[int] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., etag: _Optional[str] = ..., max_messages: _Optional[int] = ..., max_attempt_duration_ms: _Optional[int] = ..., max_in_flight_per_group: _Optional[int] = ..., max_claims_per_second_per_group: _Optional[float] = ..., group_overrides: _Optional[_Mapping[str, GroupLimit]] = ..., owners: _Optional[_Mapping[str, SettingOwner]] = ...) -> None: ...

class GroupLimit(_message.Message):
    __slots__ = ("max_in_flight", "max_claims_per_second", "paused")
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    MAX_CLAIMS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    max_in_flight: int
    max_claims_per_second: float
    paused: bool
    def __init__(self, max_in_flight: _Optional[int] = ..., max_claims_per_second: _Optional[float] = ..., paused: bool = ...) -> None: ...

class CreateQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class CreateQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class GetQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class ListQueuesRequest(_message.Message):
    __slots__ = ("page_size", "page_token")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListQueuesResponse(_message.Message):
    __slots__ = ("queues", "next_page_token")
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queues: _containers.RepeatedCompositeFieldContainer[Queue]
    next_page_token: str
    def __init__(self, queues: _Optional[_Iterable[_Union[Queue, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class UpdateQueueRequest(_message.Message):
    __slots__ = ("queue", "reset_settings")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RESET_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    reset_settings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ..., reset_settings: _Optional[_Iterable[str]] = ...) -> None: ...

class UpdateQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class PauseQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class PauseQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class ResumeQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class ResumeQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class DeleteQueueRequest(_message.Message):
    __slots__ = ("queue", "force", "etag")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    queue: str
    force: bool
    etag: str
    def __init__(self, queue: _Optional[str] = ..., force: bool = ..., etag: _Optional[str] = ...) -> None: ...

class DeleteQueueResponse(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ...) -> None: ...

class GetQueueStatsRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetQueueStatsResponse(_message.Message):
    __slots__ = ("ready_count", "delayed_count", "leased_count", "lease_expired_count", "completed_count", "dead_count", "oldest_ready_age_ms", "waiting_claims", "server_time", "as_of_time", "blocked_count", "paused", "longest_attempt_ms", "scheduled_count", "retrying_count", "demand", "estimated_statuses", "oldest_due_age_ms", "incoming_count")
    READY_COUNT_FIELD_NUMBER: _ClassVar[int]
    DELAYED_COUNT_FIELD_NUMBER: _ClassVar[int]
    LEASED_COUNT_FIELD_NUMBER: _ClassVar[int]
    LEASE_EXPIRED_COUNT_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_COUNT_FIELD_NUMBER: _ClassVar[int]
    DEAD_COUNT_FIELD_NUMBER: _ClassVar[int]
    OLDEST_READY_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    WAITING_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    AS_OF_TIME_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_COUNT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    LONGEST_ATTEMPT_MS_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_COUNT_FIELD_NUMBER: _ClassVar[int]
    RETRYING_COUNT_FIELD_NUMBER: _ClassVar[int]
    DEMAND_FIELD_NUMBER: _ClassVar[int]
    ESTIMATED_STATUSES_FIELD_NUMBER: _ClassVar[int]
    OLDEST_DUE_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    INCOMING_COUNT_FIELD_NUMBER: _ClassVar[int]
    ready_count: int
    delayed_count: int
    leased_count: int
    lease_expired_count: int
    completed_count: int
    dead_count: int
    oldest_ready_age_ms: int
    waiting_claims: int
    server_time: _timestamp_pb2.Timestamp
    as_of_time: _timestamp_pb2.Timestamp
    blocked_count: int
    paused: bool
    longest_attempt_ms: int
    scheduled_count: int
    retrying_count: int
    demand: int
    estimated_statuses: _containers.RepeatedScalarFieldContainer[_message_pb2.MessageStatus]
    oldest_due_age_ms: int
    incoming_count: int
    def __init__(self, ready_count: _Optional[int] = ..., delayed_count: _Optional[int] = ..., leased_count: _Optional[int] = ..., lease_expired_count: _Optional[int] = ..., completed_count: _Optional[int] = ..., dead_count: _Optional[int] = ..., oldest_ready_age_ms: _Optional[int] = ..., waiting_claims: _Optional[int] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., as_of_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., blocked_count: _Optional[int] = ..., paused: bool = ..., longest_attempt_ms: _Optional[int] = ..., scheduled_count: _Optional[int] = ..., retrying_count: _Optional[int] = ..., demand: _Optional[int] = ..., estimated_statuses: _Optional[_Iterable[_Union[_message_pb2.MessageStatus, str]]] = ..., oldest_due_age_ms: _Optional[int] = ..., incoming_count: _Optional[int] = ...) -> None: ...

class GetMessageRequest(_message.Message):
    __slots__ = ("queue", "message_id", "include_payload", "idempotency_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    include_payload: bool
    idempotency_key: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., include_payload: bool = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class GetMessageResponse(_message.Message):
    __slots__ = ("message",)
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    message: _message_pb2.Message
    def __init__(self, message: _Optional[_Union[_message_pb2.Message, _Mapping]] = ...) -> None: ...

class ListMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "include_payload", "page_size", "page_token", "include_preview")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_PREVIEW_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    include_payload: bool
    page_size: int
    page_token: str
    include_preview: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., include_payload: bool = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., include_preview: bool = ...) -> None: ...

class MessageFilter(_message.Message):
    __slots__ = ("states", "ordering_key", "dead_reasons", "error_contains", "min_create_time", "max_create_time", "worker_id", "message_ids", "reason_codes", "attributes", "group_key", "statuses", "min_finish_time", "max_finish_time", "task", "error_group", "payload_contains", "search", "search_payload", "batch_key", "batch_queue", "after_batch")
    class AttributesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    STATES_FIELD_NUMBER: _ClassVar[int]
    ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
    DEAD_REASONS_FIELD_NUMBER: _ClassVar[int]
    ERROR_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    MIN_CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    MAX_CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    REASON_CODES_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    MIN_FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    MAX_FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ERROR_GROUP_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    SEARCH_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    BATCH_QUEUE_FIELD_NUMBER: _ClassVar[int]
    AFTER_BATCH_FIELD_NUMBER: _ClassVar[int]
    states: _containers.RepeatedScalarFieldContainer[_message_pb2.MessageState]
    ordering_key: str
    dead_reasons: _containers.RepeatedScalarFieldContainer[_message_pb2.DeadReason]
    error_contains: str
    min_create_time: _timestamp_pb2.Timestamp
    max_create_time: _timestamp_pb2.Timestamp
    worker_id: str
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    reason_codes: _containers.RepeatedScalarFieldContainer[str]
    attributes: _containers.ScalarMap[str, str]
    group_key: str
    statuses: _containers.RepeatedScalarFieldContainer[_message_pb2.MessageStatus]
    min_finish_time: _timestamp_pb2.Timestamp
    max_finish_time: _timestamp_pb2.Timestamp
    task: str
    error_group: str
    payload_contains: str
    search: str
    search_payload: bool
    batch_key: str
    batch_queue: str
    after_batch: str
    def __init__(self, states: _Optional[_Iterable[_Union[_message_pb2.MessageState, str]]] = ..., ordering_key: _Optional[str] = ..., dead_reasons: _Optional[_Iterable[_Union[_message_pb2.DeadReason, str]]] = ..., error_contains: _Optional[str] = ..., min_create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., max_create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., worker_id: _Optional[str] = ..., message_ids: _Optional[_Iterable[str]] = ..., reason_codes: _Optional[_Iterable[str]] = ..., attributes: _Optional[_Mapping[str, str]] = ..., group_key: _Optional[str] = ..., statuses: _Optional[_Iterable[_Union[_message_pb2.MessageStatus, str]]] = ..., min_finish_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., max_finish_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., task: _Optional[str] = ..., error_group: _Optional[str] = ..., payload_contains: _Optional[str] = ..., search: _Optional[str] = ..., search_payload: bool = ..., batch_key: _Optional[str] = ..., batch_queue: _Optional[str] = ..., after_batch: _Optional[str] = ...) -> None: ...

class ListMessagesResponse(_message.Message):
    __slots__ = ("messages", "next_page_token")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[_message_pb2.Message]
    next_page_token: str
    def __init__(self, messages: _Optional[_Iterable[_Union[_message_pb2.Message, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CountMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., resume_token: _Optional[str] = ...) -> None: ...

class CountMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class ListErrorGroupsRequest(_message.Message):
    __slots__ = ("queue", "filter", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., resume_token: _Optional[str] = ...) -> None: ...

class ListErrorGroupsResponse(_message.Message):
    __slots__ = ("groups", "more", "resume_token", "report")
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[ErrorGroup]
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, groups: _Optional[_Iterable[_Union[ErrorGroup, _Mapping]]] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class ErrorGroup(_message.Message):
    __slots__ = ("error_group", "task", "dead_reason", "reason_code", "pattern", "message_count", "latest_message_id", "latest_finish_time", "latest_error")
    ERROR_GROUP_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    DEAD_REASON_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    LATEST_MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    LATEST_FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    LATEST_ERROR_FIELD_NUMBER: _ClassVar[int]
    error_group: str
    task: str
    dead_reason: _message_pb2.DeadReason
    reason_code: str
    pattern: str
    message_count: int
    latest_message_id: str
    latest_finish_time: _timestamp_pb2.Timestamp
    latest_error: str
    def __init__(self, error_group: _Optional[str] = ..., task: _Optional[str] = ..., dead_reason: _Optional[_Union[_message_pb2.DeadReason, str]] = ..., reason_code: _Optional[str] = ..., pattern: _Optional[str] = ..., message_count: _Optional[int] = ..., latest_message_id: _Optional[str] = ..., latest_finish_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., latest_error: _Optional[str] = ...) -> None: ...

class RunReport(_message.Message):
    __slots__ = ("message_count", "skipped", "fraction_done", "sample", "limit_reached")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    FRACTION_DONE_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_REACHED_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    skipped: _containers.RepeatedCompositeFieldContainer[SkippedMessages]
    fraction_done: float
    sample: _containers.RepeatedCompositeFieldContainer[_message_pb2.Message]
    limit_reached: bool
    def __init__(self, message_count: _Optional[int] = ..., skipped: _Optional[_Iterable[_Union[SkippedMessages, _Mapping]]] = ..., fraction_done: _Optional[float] = ..., sample: _Optional[_Iterable[_Union[_message_pb2.Message, _Mapping]]] = ..., limit_reached: bool = ...) -> None: ...

class SkippedMessages(_message.Message):
    __slots__ = ("reason", "message_count", "message_ids")
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    reason: SkipReason
    message_count: int
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, reason: _Optional[_Union[SkipReason, str]] = ..., message_count: _Optional[int] = ..., message_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class ExplainMessageRequest(_message.Message):
    __slots__ = ("queue", "message_id", "idempotency_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    idempotency_key: str
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class ExplainMessageResponse(_message.Message):
    __slots__ = ("claimable", "blockers", "blocking_message_id", "earliest_claim_time", "messages_ahead")
    CLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    BLOCKING_MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    EARLIEST_CLAIM_TIME_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_AHEAD_FIELD_NUMBER: _ClassVar[int]
    claimable: bool
    blockers: _containers.RepeatedScalarFieldContainer[str]
    blocking_message_id: str
    earliest_claim_time: _timestamp_pb2.Timestamp
    messages_ahead: int
    def __init__(self, claimable: bool = ..., blockers: _Optional[_Iterable[str]] = ..., blocking_message_id: _Optional[str] = ..., earliest_claim_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., messages_ahead: _Optional[int] = ...) -> None: ...

class ExplainQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class ExplainQueueResponse(_message.Message):
    __slots__ = ("findings", "warnings", "server_time")
    FINDINGS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    findings: _containers.RepeatedCompositeFieldContainer[QueueFinding]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, findings: _Optional[_Iterable[_Union[QueueFinding, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class QueueFinding(_message.Message):
    __slots__ = ("cause", "problem", "description", "command", "message_id", "worker_id", "running_ms")
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    RUNNING_MS_FIELD_NUMBER: _ClassVar[int]
    cause: QueueCause
    problem: bool
    description: str
    command: str
    message_id: str
    worker_id: str
    running_ms: int
    def __init__(self, cause: _Optional[_Union[QueueCause, str]] = ..., problem: bool = ..., description: _Optional[str] = ..., command: _Optional[str] = ..., message_id: _Optional[str] = ..., worker_id: _Optional[str] = ..., running_ms: _Optional[int] = ...) -> None: ...

class ListWorkersRequest(_message.Message):
    __slots__ = ("queue", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListWorkersResponse(_message.Message):
    __slots__ = ("workers", "next_page_token", "warnings", "server_time")
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SERVER_TIME_FIELD_NUMBER: _ClassVar[int]
    workers: _containers.RepeatedCompositeFieldContainer[Worker]
    next_page_token: str
    warnings: _containers.RepeatedScalarFieldContainer[str]
    server_time: _timestamp_pb2.Timestamp
    def __init__(self, workers: _Optional[_Iterable[_Union[Worker, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., warnings: _Optional[_Iterable[str]] = ..., server_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Worker(_message.Message):
    __slots__ = ("worker_id", "queue", "replica", "principal", "address", "user_agent", "connected", "free_slots", "held_count", "last_seen_time")
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    USER_AGENT_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    FREE_SLOTS_FIELD_NUMBER: _ClassVar[int]
    HELD_COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_SEEN_TIME_FIELD_NUMBER: _ClassVar[int]
    worker_id: str
    queue: str
    replica: str
    principal: str
    address: str
    user_agent: str
    connected: bool
    free_slots: int
    held_count: int
    last_seen_time: _timestamp_pb2.Timestamp
    def __init__(self, worker_id: _Optional[str] = ..., queue: _Optional[str] = ..., replica: _Optional[str] = ..., principal: _Optional[str] = ..., address: _Optional[str] = ..., user_agent: _Optional[str] = ..., connected: bool = ..., free_slots: _Optional[int] = ..., held_count: _Optional[int] = ..., last_seen_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class RevokeClaimRequest(_message.Message):
    __slots__ = ("queue", "message_id", "refund_attempt", "claim_time")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    REFUND_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    CLAIM_TIME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    message_id: str
    refund_attempt: bool
    claim_time: _timestamp_pb2.Timestamp
    def __init__(self, queue: _Optional[str] = ..., message_id: _Optional[str] = ..., refund_attempt: bool = ..., claim_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class RevokeClaimResponse(_message.Message):
    __slots__ = ("message",)
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    message: _message_pb2.Message
    def __init__(self, message: _Optional[_Union[_message_pb2.Message, _Mapping]] = ...) -> None: ...

class RedriveMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "max_messages", "dry_run", "spread_ms", "max_attempts", "resume_token", "all")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    SPREAD_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    max_messages: int
    dry_run: bool
    spread_ms: int
    max_attempts: int
    resume_token: str
    all: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., spread_ms: _Optional[int] = ..., max_attempts: _Optional[int] = ..., resume_token: _Optional[str] = ..., all: bool = ...) -> None: ...

class RedriveMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class RescheduleMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "max_messages", "dry_run", "delay_ms", "available_time", "resume_token", "all", "allow_earlier")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    ALLOW_EARLIER_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    max_messages: int
    dry_run: bool
    delay_ms: int
    available_time: _timestamp_pb2.Timestamp
    resume_token: str
    all: bool
    allow_earlier: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., delay_ms: _Optional[int] = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., resume_token: _Optional[str] = ..., all: bool = ..., allow_earlier: bool = ...) -> None: ...

class RescheduleMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "available_time", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_TIME_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    available_time: _timestamp_pb2.Timestamp
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., available_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class PurgeMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "max_messages", "dry_run", "resume_token", "all")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    max_messages: int
    dry_run: bool
    resume_token: str
    all: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., resume_token: _Optional[str] = ..., all: bool = ...) -> None: ...

class PurgeMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class CancelMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "max_messages", "dry_run", "resume_token", "all")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    max_messages: int
    dry_run: bool
    resume_token: str
    all: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., resume_token: _Optional[str] = ..., all: bool = ...) -> None: ...

class CancelMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class ReplayMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "max_messages", "dry_run", "resume_token", "all")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    max_messages: int
    dry_run: bool
    resume_token: str
    all: bool
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., resume_token: _Optional[str] = ..., all: bool = ...) -> None: ...

class ReplayMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "report")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class ReplayRejectedEventsRequest(_message.Message):
    __slots__ = ("queue", "max_messages", "dry_run", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    max_messages: int
    dry_run: bool
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., max_messages: _Optional[int] = ..., dry_run: bool = ..., resume_token: _Optional[str] = ...) -> None: ...

class ReplayRejectedEventsResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token", "outcomes")
    class OutcomesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    outcomes: _containers.ScalarMap[str, int]
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ..., outcomes: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ExportMessagesRequest(_message.Message):
    __slots__ = ("queue", "filter", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: MessageFilter
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[_Union[MessageFilter, _Mapping]] = ..., resume_token: _Optional[str] = ...) -> None: ...

class ExportMessagesResponse(_message.Message):
    __slots__ = ("messages", "more", "resume_token", "report")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[_message_pb2.Message]
    more: bool
    resume_token: str
    report: RunReport
    def __init__(self, messages: _Optional[_Iterable[_Union[_message_pb2.Message, _Mapping]]] = ..., more: bool = ..., resume_token: _Optional[str] = ..., report: _Optional[_Union[RunReport, _Mapping]] = ...) -> None: ...

class ImportMessagesRequest(_message.Message):
    __slots__ = ("queue", "messages")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    queue: str
    messages: _containers.RepeatedCompositeFieldContainer[_message_pb2.Message]
    def __init__(self, queue: _Optional[str] = ..., messages: _Optional[_Iterable[_Union[_message_pb2.Message, _Mapping]]] = ...) -> None: ...

class ImportMessagesResponse(_message.Message):
    __slots__ = ("imported_count", "duplicate_count")
    IMPORTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_COUNT_FIELD_NUMBER: _ClassVar[int]
    imported_count: int
    duplicate_count: int
    def __init__(self, imported_count: _Optional[int] = ..., duplicate_count: _Optional[int] = ...) -> None: ...

class ListRefusedMessagesRequest(_message.Message):
    __slots__ = ("queue", "page_size", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_size: int
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListRefusedMessagesResponse(_message.Message):
    __slots__ = ("messages", "next_page_token", "message_counts", "awaiting_ingestion")
    class MessageCountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_COUNTS_FIELD_NUMBER: _ClassVar[int]
    AWAITING_INGESTION_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[RefusedMessage]
    next_page_token: str
    message_counts: _containers.ScalarMap[str, int]
    awaiting_ingestion: bool
    def __init__(self, messages: _Optional[_Iterable[_Union[RefusedMessage, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., message_counts: _Optional[_Mapping[str, int]] = ..., awaiting_ingestion: bool = ...) -> None: ...

class RefusedMessage(_message.Message):
    __slots__ = ("queue", "idempotency_key", "ordering_key", "payload_bytes", "create_time", "reason", "group_key", "batch_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ORDERING_KEY_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_BYTES_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    BATCH_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    idempotency_key: str
    ordering_key: str
    payload_bytes: int
    create_time: _timestamp_pb2.Timestamp
    reason: str
    group_key: str
    batch_key: str
    def __init__(self, queue: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., ordering_key: _Optional[str] = ..., payload_bytes: _Optional[int] = ..., create_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., reason: _Optional[str] = ..., group_key: _Optional[str] = ..., batch_key: _Optional[str] = ...) -> None: ...

class RetryRefusedMessagesRequest(_message.Message):
    __slots__ = ("queue", "idempotency_key", "all", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    idempotency_key: str
    all: bool
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., all: bool = ..., resume_token: _Optional[str] = ...) -> None: ...

class RetryRefusedMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ...) -> None: ...

class DiscardRefusedMessagesRequest(_message.Message):
    __slots__ = ("queue", "idempotency_key", "all", "resume_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    idempotency_key: str
    all: bool
    resume_token: str
    def __init__(self, queue: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., all: bool = ..., resume_token: _Optional[str] = ...) -> None: ...

class DiscardRefusedMessagesResponse(_message.Message):
    __slots__ = ("message_count", "more", "resume_token")
    MESSAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    message_count: int
    more: bool
    resume_token: str
    def __init__(self, message_count: _Optional[int] = ..., more: bool = ..., resume_token: _Optional[str] = ...) -> None: ...

class ListGroupsRequest(_message.Message):
    __slots__ = ("queue", "max_groups")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MAX_GROUPS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    max_groups: int
    def __init__(self, queue: _Optional[str] = ..., max_groups: _Optional[int] = ...) -> None: ...

class ListGroupsResponse(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[Group]
    def __init__(self, groups: _Optional[_Iterable[_Union[Group, _Mapping]]] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("group_key", "admitted_count", "waiting_count", "limit")
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    ADMITTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITING_COUNT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    group_key: str
    admitted_count: int
    waiting_count: int
    limit: GroupLimit
    def __init__(self, group_key: _Optional[str] = ..., admitted_count: _Optional[int] = ..., waiting_count: _Optional[int] = ..., limit: _Optional[_Union[GroupLimit, _Mapping]] = ...) -> None: ...

class ListSchedulesRequest(_message.Message):
    __slots__ = ("queue", "page_size", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_size: int
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListSchedulesResponse(_message.Message):
    __slots__ = ("schedules", "next_page_token")
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    schedules: _containers.RepeatedCompositeFieldContainer[Schedule]
    next_page_token: str
    def __init__(self, schedules: _Optional[_Iterable[_Union[Schedule, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class Schedule(_message.Message):
    __slots__ = ("name", "queue", "timing", "next_run_time", "cron", "time_zone", "every_ms", "payload", "content_type", "attributes", "group_key", "catch_up_ms", "missed", "overlap", "paused", "read_only", "last_error", "owner", "suspended")
    class AttributesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TIMING_FIELD_NUMBER: _ClassVar[int]
    NEXT_RUN_TIME_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    EVERY_MS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    GROUP_KEY_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_MS_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SUSPENDED_FIELD_NUMBER: _ClassVar[int]
    name: str
    queue: str
    timing: str
    next_run_time: _timestamp_pb2.Timestamp
    cron: str
    time_zone: str
    every_ms: int
    payload: bytes
    content_type: str
    attributes: _containers.ScalarMap[str, str]
    group_key: str
    catch_up_ms: int
    missed: ScheduleMissed
    overlap: ScheduleOverlap
    paused: bool
    read_only: bool
    last_error: str
    owner: str
    suspended: bool
    def __init__(self, name: _Optional[str] = ..., queue: _Optional[str] = ..., timing: _Optional[str] = ..., next_run_time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., cron: _Optional[str] = ..., time_zone: _Optional[str] = ..., every_ms: _Optional[int] = ..., payload: _Optional[bytes] = ..., content_type: _Optional[str] = ..., attributes: _Optional[_Mapping[str, str]] = ..., group_key: _Optional[str] = ..., catch_up_ms: _Optional[int] = ..., missed: _Optional[_Union[ScheduleMissed, str]] = ..., overlap: _Optional[_Union[ScheduleOverlap, str]] = ..., paused: bool = ..., read_only: bool = ..., last_error: _Optional[str] = ..., owner: _Optional[str] = ..., suspended: bool = ...) -> None: ...

class GetScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "include_payload")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    include_payload: bool
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., include_payload: bool = ...) -> None: ...

class GetScheduleResponse(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class PutScheduleRequest(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class PutScheduleResponse(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class DeleteScheduleRequest(_message.Message):
    __slots__ = ("queue", "name")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class DeleteScheduleResponse(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class PauseScheduleRequest(_message.Message):
    __slots__ = ("queue", "name")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class PauseScheduleResponse(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class ResumeScheduleRequest(_message.Message):
    __slots__ = ("queue", "name")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class ResumeScheduleResponse(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class RunScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "idempotency_key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    idempotency_key: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...

class RunScheduleResponse(_message.Message):
    __slots__ = ("message_id",)
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    def __init__(self, message_id: _Optional[str] = ...) -> None: ...

class PreviewScheduleRequest(_message.Message):
    __slots__ = ("schedule", "count")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    count: int
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ..., count: _Optional[int] = ...) -> None: ...

class PreviewScheduleResponse(_message.Message):
    __slots__ = ("run_times",)
    RUN_TIMES_FIELD_NUMBER: _ClassVar[int]
    run_times: _containers.RepeatedCompositeFieldContainer[_timestamp_pb2.Timestamp]
    def __init__(self, run_times: _Optional[_Iterable[_Union[_timestamp_pb2.Timestamp, _Mapping]]] = ...) -> None: ...

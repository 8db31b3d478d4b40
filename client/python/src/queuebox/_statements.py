"""Calls of the SQL interface (docs/reference/sql.md): their text, parameters and errors."""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timezone
from itertools import count
from typing import Any, Literal, get_args

from ._arguments import new_key
from ._errors import QueueBoxError, claim_lost, invalid
from .v1.message_pb2 import Message
from .v1.producer_service_pb2 import EnqueueRequest

Dialect = Literal["postgres", "mysql", "mssql", "sqlite"]

_ARGUMENTS = (
    "queue",
    "payload",
    "content_type",
    "attributes",
    "metadata",
    "idempotency_key",
    "ordering_key",
    "priority",
    "delay_ms",
    "available_time",
    "max_attempts",
    "expire_time",
    "group_key",
)
# PostgreSQL takes these as one JSON object.
_OPTIONS = (
    "batch_key",
    "batch_queue",
    "after_batch",
    "require_success",
    "replace_pending",
    "max_delay_ms",
    "group_inherited",
    "batch_inherited",
)

# On PostgreSQL, arguments start on the second line, because psycopg2 interpolates them and an
# error quotes the line that names the function.
_ENQUEUE: dict[Dialect, str] = {
    "postgres": """SELECT {schema}enqueue(
        queue => ?::text, payload => ?::bytea, content_type => ?::text,
        attributes => ?::text::jsonb, metadata => ?::text::jsonb, idempotency_key => ?::text,
        ordering_key => ?::text, priority => ?::bigint, delay_ms => ?::bigint,
        available_time => ?::timestamptz, max_attempts => ?::bigint,
        expire_time => ?::timestamptz, group_key => ?::text, options => ?::text::jsonb)""",
    "mysql": "CALL {schema}queuebox_enqueue(?, ?, ?, @queuebox_reference)",
    "mssql": """EXEC {schema}enqueue
        @queue = ?, @payload = ?, @content_type = ?, @attributes = ?, @metadata = ?,
        @idempotency_key = ?, @ordering_key = ?, @priority = ?, @delay_ms = ?,
        @available_time = ?, @max_attempts = ?, @expire_time = ?, @group_key = ?,
        @batch_key = ?, @batch_queue = ?, @after_batch = ?, @require_success = ?,
        @replace_pending = ?, @max_delay_ms = ?, @group_inherited = ?, @batch_inherited = ?""",
    "sqlite": """INSERT INTO incoming (
        queue, payload, content_type, attributes, metadata, idempotency_key, ordering_key,
        priority, delay_ms, available_time, max_attempts, expire_time,
        group_key, batch_key, batch_queue, after_batch, require_success, replace_pending,
        max_delay_ms, group_inherited, batch_inherited)
        VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)""",
}
_COMPLETE: dict[Dialect, str] = {
    "postgres": """SELECT * FROM {schema}complete(
        queue => ?::text, message_id => ?::text, claim_token => ?::text, result => ?::bytea)""",
    "mysql": "CALL {schema}queuebox_settle(?, 'complete', ?, ?, NULL, NULL, NULL, ?)",
    "mssql": """EXEC {schema}settle
        @queue = ?, @action = N'complete', @message_id = ?, @claim_token = ?, @result = ?""",
    "sqlite": """INSERT INTO queuebox_complete (queue, message_id, claim_token, result)
        VALUES (?, ?, ?, ?)""",
}

# The text of an error starts with the argument's name, without the suffix "_ms".
_FIELDS = "|".join(
    [*_ARGUMENTS, *_OPTIONS, "delay", "max_delay", "message_id", "claim_token", "result"]
)
_PROBLEM = re.compile(rf"queuebox: (({_FIELDS})_\w+.*)")

LOST = "its lease expired, or it was revoked or already settled"


@dataclass(frozen=True)
class SqlOptions:
    schema: str | None = None
    dialect: Dialect | None = None

    def __post_init__(self) -> None:
        if self.schema is not None and not (
            isinstance(self.schema, str) and re.fullmatch(r"[A-Za-z_]\w*", self.schema, re.ASCII)
        ):
            raise invalid(
                "sql_schema",
                "must be letters, digits and underscores that do not start with a digit, "
                f"not {self.schema!r}",
            )
        if self.dialect not in (None, *get_args(Dialect)):
            raise invalid(
                "sql_dialect",
                f"must be one of {', '.join(get_args(Dialect))}, not {self.dialect!r}",
            )


@dataclass(repr=False)
class Statement:
    sql: str
    parameters: tuple[object, ...] = ()
    completes: bool = False
    # Whether it enqueues a message with an ordering key.
    ordered: bool = False


@dataclass(repr=False)
class Work:
    """What to do in a transaction whose dialect is not known yet. It can be pickled."""

    options: SqlOptions
    messages: Sequence[EnqueueRequest]
    # The queue, message ID, claim token and result.
    completion: tuple[str, str, str, bytes] | None = None
    # The group and the batch of the completed message, whose follow-ups are the messages.
    parent: Message | None = None
    # Why the claim cannot be completed, if the client already knows.
    error: QueueBoxError | None = None
    # In a test, this receives the connection, and no statement runs.
    record: Callable[[Any], None] | None = None

    def statements(self, dialect: Dialect, placeholder: str) -> list[Statement]:
        """Returns the statements. In `placeholder`, {} stands for the parameter's number."""
        if self.error:
            raise self.error
        schema = _qualifier(dialect, self.options.schema)

        def sql(templates: dict[Dialect, str]) -> str:
            text, numbers = templates[dialect].format(schema=schema), count(1)
            return re.sub(r"\?", lambda _: placeholder.format(next(numbers)), text)

        statements = [
            Statement(
                sql(_ENQUEUE), _parameters(dialect, m, self.parent), ordered=bool(m.ordering_key)
            )
            for m in self.messages
        ]
        if self.completion:
            *claim, result = self.completion
            parameters = (*claim, _binary(dialect, result))
            statements.insert(0, Statement(sql(_COMPLETE), parameters, completes=True))
        return statements


def set_reference(request: EnqueueRequest) -> None:
    """Generates a missing idempotency key."""
    request.idempotency_key = request.idempotency_key or new_key("tx-")


def _inherited(follow_up: EnqueueRequest, parent: Message) -> dict[str, Any]:
    """Returns the arguments that a follow-up inherits. The server cannot find its parent."""
    arguments: dict[str, Any] = {}
    if parent.group_key and not (follow_up.group_key or follow_up.leave_group):
        arguments.update(group_key=parent.group_key, group_inherited=True)
    # As a member, a callback of the parent's batch would wait for itself.
    awaits = (follow_up.queue, follow_up.after_batch) == (parent.batch_queue, parent.batch_key)
    leaves = follow_up.leave_batch or follow_up.replace_pending
    if parent.batch_key and not (follow_up.batch_key or leaves or awaits):
        arguments.update(
            batch_key=parent.batch_key, batch_queue=parent.batch_queue, batch_inherited=True
        )
    return arguments


def convert_error(dialect: Dialect, error: Exception) -> QueueBoxError | None:
    """Converts a driver's error, if a QueueBox routine raised it."""
    code, message = _code(dialect, error), str(error)
    if dialect != "postgres" and error.args:
        last = error.args[-1]
        message = last.decode(errors="replace") if isinstance(last, bytes) else str(last)

    if code == "QB001" or (dialect == "sqlite" and message.startswith("queuebox: claim_lost")):
        return claim_lost(LOST)

    # SQLite has no code for these errors, and pyodbc and mssql-python do not expose the number.
    text_only = dialect in ("sqlite", "mssql") and not isinstance(code, int)
    if (code in ("22023", 31002, 51002) or text_only) and (match := _PROBLEM.search(message)):
        field = f"{match[2]}_ms" if match[2].endswith("delay") else match[2]
        too_large = match[1].startswith(("payload_too_large", "result_too_large"))
        reason = "PAYLOAD_TOO_LARGE" if too_large else "INVALID_ARGUMENT"
        return invalid(field, f"is invalid: {match[1]}", reason)
    return None


def add_remedy(dialect: Dialect, error: Exception, raised: Exception) -> None:
    """Extends the text of `raised` if the driver's `error` says that the routines are missing."""
    if _code(dialect, error) in ("3F000", 1305):
        remedy = (
            "cannot find QueueBox's routines; run queuebox-server migrate, "
            "or set the client's sql_schema to their location"
        )
        raised.args = (*raised.args[:-1], f"{remedy}: {raised.args[-1]}")


def _code(dialect: Dialect, error: Exception) -> object:
    if dialect != "postgres" and error.args:
        return error.args[0]
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def _qualifier(dialect: Dialect, schema: str | None) -> str:
    if dialect == "mysql":
        return f"`{schema}`." if schema else ""
    return ('"{}".' if dialect == "postgres" else "[{}].").format(schema or "queuebox")


def _parameters(
    dialect: Dialect, request: EnqueueRequest, parent: Message | None
) -> tuple[object, ...]:
    arguments = _inherited(request, parent) if parent else {}
    for descriptor, value in request.ListFields():
        name = descriptor.name
        if name in ("leave_group", "leave_batch"):
            continue
        if name in ("attributes", "metadata"):
            value = dict(value)
        elif name in ("available_time", "expire_time"):
            postgres = dialect == "postgres"
            value = value.ToDatetime(timezone.utc) if postgres else value.ToMilliseconds()

        # PostgreSQL and its drivers would reject NUL without naming the argument.
        texts = [*value, *value.values()] if isinstance(value, dict) else [value]
        if any(isinstance(text, str) and "\0" in text for text in texts):
            raise invalid(name, "must not contain NUL")
        arguments[name] = value

    arguments["payload"] = _binary(dialect, request.payload)
    if dialect == "mysql":
        return arguments.pop("queue"), arguments.pop("payload"), _json(arguments)
    values = [arguments.get(name) for name in _ARGUMENTS]
    if dialect == "postgres":
        values.append({name: arguments[name] for name in _OPTIONS if name in arguments} or None)
    else:
        values += map(arguments.get, _OPTIONS)
    return tuple(_json(value) if isinstance(value, dict) else value for value in values)


def _binary(dialect: Dialect, value: bytes) -> bytes | bytearray:
    # pymssql sends ASCII bytes as text, whereas aiomysql would store a bytearray's repr.
    return bytearray(value) if dialect == "mssql" else value


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))

"""Statements for the application's own transaction (E12), and the adapter that runs them."""

import inspect
import json
import re
from contextlib import closing
from dataclasses import dataclass
from datetime import timezone
from typing import Any

from ._errors import QueueBoxError, claim_lost, invalid
from .v1.admin_service_pb2 import GetTransactionSqlResponse
from .v1.producer_service_pb2 import EnqueueRequest

_CONTRACT_VERSION = 1
_LOST = "roll back the transaction"


@dataclass(repr=False)
class Statement:
    sql: str
    parameters: tuple[object, ...] = ()
    # If true, an empty result means that the claim is lost.
    fenced: bool = False


class QueueSql:
    """Builds the statements of one queue."""

    def __init__(self, response: GetTransactionSqlResponse) -> None:
        if response.contract_version != _CONTRACT_VERSION:
            raise QueueBoxError(
                f"the server's transaction SQL has version {response.contract_version}, but this "
                f"client supports version {_CONTRACT_VERSION}; use matching releases",
                "UNIMPLEMENTED",
            )
        self._dialect = response.dialect
        self._sql = {s.name: self._convert(s.sql) for s in response.statements}

    def complete(self, message_id: str, token: str, result: bytes) -> Statement:
        return Statement(self._sql["complete"], (message_id, token, result or None), fenced=True)

    def enqueue(self, request: EnqueueRequest) -> Statement:
        if set(request.metadata) - {"traceparent", "tracestate"}:
            raise invalid("metadata", "is not supported in a transaction; use attributes")
        parameters = (
            request.payload,
            request.content_type,
            json.dumps(dict(request.attributes), ensure_ascii=False)
            if request.attributes
            else None,
            request.idempotency_key,
            request.ordering_key,
            request.priority,
            request.delay_ms or None,
            self._time(request.available_time) if request.HasField("available_time") else None,
            request.max_attempts,
            self._time(request.expire_time) if request.HasField("expire_time") else None,
        )
        return Statement(self._sql["enqueue"], parameters)

    def notify(self) -> list[Statement]:
        return [Statement(self._sql["notify"])] if "notify" in self._sql else []

    def _time(self, time: Any) -> object:
        return (
            time.ToDatetime(timezone.utc) if self._dialect == "postgres" else time.ToMilliseconds()
        )

    def _convert(self, sql: str) -> str:
        """Converts the placeholders to the style of the engine's DB-API drivers."""
        placeholder = "?"
        if self._dialect in ("postgres", "mysql"):
            sql, placeholder = sql.replace("%", "%%"), "%s"
        return re.sub(r"\$\d+|@p\d+|\?", placeholder, sql)


def execute(connection: Any, statements: list[Statement]) -> None:
    """Runs statements on a DB-API, SQLAlchemy or Django connection, or a SQLAlchemy session."""
    if not statements:
        return
    if _is_async(connection):
        raise invalid("connection", "is asynchronous; use AsyncClient or Job.complete_in_async")
    # Use the driver directly, because the frameworks log parameters and quote them in errors.
    if hasattr(connection, "get_bind"):  # SQLAlchemy Session
        connection = connection.connection()
    if hasattr(connection, "exec_driver_sql"):  # SQLAlchemy Connection
        if not connection.in_transaction():
            connection.begin()
        connection = connection.connection.dbapi_connection
    elif hasattr(connection, "in_atomic_block"):  # Django
        connection.ensure_connection()
        connection = connection.connection
    _require_transaction(getattr(connection, "driver_connection", connection))
    for statement in statements:
        with closing(connection.cursor()) as cursor:
            cursor.execute(statement.sql, statement.parameters)
            if statement.fenced and not cursor.fetchall():
                raise claim_lost(_LOST)


async def execute_async(connection: Any, statements: list[Statement]) -> None:
    """Runs statements on an asynchronous psycopg or SQLAlchemy connection or session."""
    if not statements:
        return
    if hasattr(connection, "run_sync"):  # SQLAlchemy
        await connection.run_sync(execute, statements)
        return
    if not _is_async(connection):
        raise invalid("connection", "must be an asynchronous psycopg or SQLAlchemy connection")
    _require_transaction(connection)
    for statement in statements:
        async with connection.cursor() as cursor:
            await cursor.execute(statement.sql, statement.parameters)
            if statement.fenced and not await cursor.fetchall():
                raise claim_lost(_LOST)


def _is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "commit", None))


def _require_transaction(connection: Any) -> None:
    """Rejects a connection on which each statement would commit by itself."""
    if not hasattr(connection, "cursor"):
        raise invalid(
            "connection", f"must be a database connection, not {type(connection).__name__}"
        )
    autocommit = getattr(connection, "autocommit", False) is True
    if hasattr(connection, "executescript"):  # sqlite3
        if (
            not connection.in_transaction
            and not autocommit
            and connection.isolation_level is not None
        ):
            # The module begins implicitly only before INSERT, UPDATE, DELETE and REPLACE.
            connection.execute("BEGIN IMMEDIATE")
        autocommit = not connection.in_transaction
    elif hasattr(connection, "get_autocommit"):  # PyMySQL; bit 0 is SERVER_STATUS_IN_TRANS
        autocommit = connection.get_autocommit() and not getattr(connection, "server_status", 0) & 1
    elif autocommit and hasattr(connection, "info"):  # psycopg and psycopg2; 0 is PQTRANS_IDLE
        autocommit = connection.info.transaction_status == 0
    if autocommit:
        raise invalid("connection", "is in autocommit mode; begin a transaction first")

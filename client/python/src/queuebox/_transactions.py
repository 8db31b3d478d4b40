"""Runs statements in the application's own transaction (E12), with each driver and framework.

Objects are recognized by their attributes, because tracing libraries wrap them in other classes.
"""

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from typing import Any

from ._errors import claim_lost, invalid
from ._statements import LOST, Dialect, Statement, Work, add_remedy, convert_error

# The dialect and placeholder of each driver, by package name.
_DRIVERS: dict[str, tuple[Dialect, str]] = {
    "psycopg": ("postgres", "%s"),
    "psycopg2": ("postgres", "%s"),
    "pymysql": ("mysql", "%s"),
    "MySQLdb": ("mysql", "%s"),
    "aiomysql": ("mysql", "%s"),
    "asyncmy": ("mysql", "%s"),
    "pymssql": ("mssql", "%s"),
    "pyodbc": ("mssql", "?"),
    "mssql_python": ("mssql", "?"),
    "sqlite3": ("sqlite", "?"),
}

_SQLALCHEMY_DIALECTS: dict[str, Dialect] = {
    "postgresql": "postgres",
    "mysql": "mysql",
    "mariadb": "mysql",
    "mssql": "mssql",
    "sqlite": "sqlite",
}

# These discard a transaction's writes and savepoints, and begin another, because the application
# still expects to end one. The new one refuses writes, which would commit without the earlier ones.
# SQLite and SQL Server have no such transaction.
_ABORT: dict[Dialect, tuple[str, ...]] = {
    "postgres": (
        "ROLLBACK AND CHAIN",
        "DO $$ BEGIN RAISE 'queuebox: the message cannot be completed'; END $$",
    ),
    "mysql": ("ROLLBACK", "START TRANSACTION READ ONLY"),
    "sqlite": ("ROLLBACK", "BEGIN"),
}

_AUTOCOMMIT = "is in autocommit mode; turn it off or begin a transaction"
_COMMITTED = (
    "has committed; enqueue before the commit, or pass the engine in an after_commit listener "
    "that returns early if session.in_nested_transaction()"
)
_POOL = "is a pool of connections; complete the message in a transaction"
_SAVEPOINT = (
    "is in a savepoint, whose rollback would let the other writes commit without the completion; "
    "complete the message in the outermost transaction"
)


def execute(connection: Any, work: Work) -> None:
    """Does the work with a DB-API or Django connection, or with SQLAlchemy."""
    connection = _unscoped(connection)
    if _is_async(connection):
        _execute(connection, work)  # It refuses the connection, except in a test.
    elif hasattr(connection, "get_bind"):
        _execute_in_session(connection, work)
    elif hasattr(connection, "raw_connection"):
        _execute_alone(connection, work)
    else:
        _execute(connection, work)


def _unscoped(connection: Any) -> Any:
    """Returns the current session of a SQLAlchemy scoped session, or else its argument."""
    scoped = callable(connection) and hasattr(connection, "session_factory")
    return connection() if scoped else connection


def _is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "commit", None)) or any(
        hasattr(connection, name) for name in ("fetchval", "sync_engine", "run_sync")
    )


def _execute_in_session(session: Any, work: Work) -> None:
    from sqlalchemy import exc

    def flush() -> None:
        # A listener of a flush must not begin another. SQLAlchemy has no public way to tell.
        if not getattr(session, "_flushing", False):
            session.flush()

    try:
        connection = session.connection()
    except exc.InvalidRequestError as error:
        if session.is_active or isinstance(error, exc.PendingRollbackError):
            raise
        raise invalid("connection", _COMMITTED) from error
    _execute(connection, work, flush)


def _execute_alone(engine: Any, work: Work) -> None:
    if work.completion:
        raise invalid("connection", _POOL)
    with nullcontext() if work.record else engine.begin() as connection:
        _execute(connection, work)


def _execute(connection: Any, work: Work, flush: Callable[[], None] = lambda: None) -> None:
    if work.record:
        if any(message.ordering_key for message in work.messages):
            flush()
        work.record(connection)
        return

    executor = _executor(connection, work.options.dialect)
    if work.completion:
        executor.require_transaction()

    try:
        for statement in work.statements(executor.dialect, executor.placeholder):
            # Pending writes must take their row locks before a message takes its place in the
            # order. A completion goes first, because its lock protects the claim.
            if statement.ordered:
                flush()
            found = executor.run(statement)
            # The other databases raise an error for a lost claim.
            if statement.completes and not found and executor.dialect in ("mysql", "mssql"):
                raise claim_lost(LOST)
        if work.completion and executor.in_savepoint():  # A lost claim is reported first.
            raise invalid("connection", _SAVEPOINT)
    except Exception:
        # Neither the application's rows without the completion, nor the completion without its
        # follow-ups, may commit.
        if work.completion:
            with suppress(Exception):  # A broken connection cannot commit either.
                executor.abort()
        raise


def rollback_later(connection: Any) -> Callable[[], None]:
    """Returns a function that rolls back SQLAlchemy's current transaction, if it is still open."""
    connection = _unscoped(connection)
    known = hasattr(connection, "get_transaction") and not _is_async(connection)
    transaction = known and connection.get_transaction()

    def rollback() -> None:
        if transaction and connection.get_transaction() is transaction:
            with suppress(Exception):  # A broken connection has no transaction.
                connection.rollback()

    return rollback


async def execute_async(connection: Any, work: Work) -> None:
    """Does the work with asyncpg, psycopg or SQLAlchemy."""
    sqlalchemy_types = ("AsyncSession", "AsyncConnection", "async_scoped_session")
    if work.record and not is_instance(connection, "sqlalchemy.ext.asyncio", *sqlalchemy_types):
        work.record(connection)  # It may be a mock, which has every attribute.
        return

    connection = _unscoped(connection)
    if hasattr(connection, "run_sync"):  # a SQLAlchemy session or connection
        await connection.run_sync(execute, work)
    elif hasattr(connection, "sync_engine"):
        if work.completion:
            raise invalid("connection", _POOL)
        async with connection.begin() as own:
            await own.run_sync(execute, work)
    elif hasattr(connection, "fetchval"):  # an asyncpg connection or pool
        if work.completion and not hasattr(connection, "is_in_transaction"):
            raise invalid("connection", _POOL)
        if work.completion and not connection.is_in_transaction():
            raise invalid("connection", _AUTOCOMMIT)
        await _execute_postgres(lambda s: connection.execute(s.sql, *s.parameters), "${}", work)
    elif hasattr(connection, "pgconn") and _is_async(connection):  # psycopg
        if work.completion:
            _require_transaction(connection)
        await _execute_postgres(lambda s: connection.execute(s.sql, s.parameters), "%s", work)
    else:
        raise invalid(
            "connection",
            "must be an asynchronous asyncpg, psycopg or SQLAlchemy connection, "
            f"not {type(connection).__name__}",
        )


async def _execute_postgres(
    run: Callable[[Statement], Awaitable[object]], placeholder: str, work: Work
) -> None:
    try:
        for statement in work.statements("postgres", placeholder):
            with _converting_errors("postgres"):
                await run(statement)
    except (Exception, asyncio.CancelledError) as error:
        # Another task's statement has aborted the transaction. An abort would race with the
        # caller's rollback, and could reach the connection's next user.
        if getattr(error, "sqlstate", None) == "25P02":
            raise
        for sql in _ABORT["postgres"] if work.completion else ():
            with suppress(Exception):
                await run(Statement(sql))
        raise


class _Executor:
    """The transaction of a DB-API connection."""

    def __init__(self, connection: Any, dialect: Dialect | None) -> None:
        if not hasattr(connection, "cursor"):
            raise invalid(
                "connection", f"must be a database connection, not {type(connection).__name__}"
            )

        self._connection = connection
        self._driver = getattr(connection, "driver_connection", connection)
        package = _package(self._driver)
        if package in _DRIVERS:
            detected, self.placeholder = _DRIVERS[package]
            self.dialect: Dialect = dialect or detected
        elif dialect:
            style = getattr(sys.modules.get(package), "paramstyle", "")
            self.dialect, self.placeholder = dialect, "?" if style == "qmark" else "%s"
        else:
            raise invalid(
                "connection", f"is from the unknown driver {package}; set the client's sql_dialect"
            )

    def require_transaction(self) -> None:
        """Raises an error if a statement would commit by itself."""
        _require_transaction(self._driver)

    def run(self, statement: Statement) -> bool:
        """Runs a statement. For a procedure, it reports whether a row was returned."""
        with _converting_errors(self.dialect), closing(self._connection.cursor()) as cursor:
            cursor.execute(statement.sql, statement.parameters)
            # A procedure can return several results, and any of them can be an error.
            found, more = False, self.dialect in ("mysql", "mssql")
            while more:
                found |= bool(cursor.description and cursor.fetchall())
                more = cursor.nextset()
            return found

    def in_savepoint(self) -> bool:
        """Reports whether a savepoint is known to be open. DB-API drivers do not tell."""
        return False

    def abort(self) -> None:
        """Ensures that the transaction's writes cannot commit."""
        if self.dialect == "mssql":
            self._connection.rollback()
        for sql in _ABORT.get(self.dialect, ()):
            with suppress(Exception):  # On SQLite, a lost claim has already ended the transaction.
                self.run(Statement(sql))


class _SqlAlchemyExecutor(_Executor):
    def __init__(self, owner: Any, dialect: Dialect | None) -> None:
        name = owner.dialect.name
        if not (dialect := dialect or _SQLALCHEMY_DIALECTS.get(name)):
            raise invalid(
                "connection", f"has the unknown dialect {name}; set the client's sql_dialect"
            )
        if not owner.in_transaction():
            owner.begin()
        self._owner, self._connection, self.dialect = owner, owner.connection, dialect
        self.placeholder = ":p{} "  # Without the space, a cast would hide the parameter.
        if dialect == "mssql":
            self.placeholder = "?" if owner.dialect.paramstyle == "qmark" else "%s"

    def require_transaction(self) -> None:
        _require_transaction(self._connection.driver_connection)
        if self._owner.dialect.driver == "asyncpg":  # SQLAlchemy's adapter has its autocommit mode.
            _require_transaction(self._connection.dbapi_connection)

    def run(self, statement: Statement) -> bool:
        from sqlalchemy import exc, text

        if self.dialect == "mssql":  # SQLAlchemy reads only the first result of a procedure.
            return super().run(statement)
        parameters = {f"p{i}": value for i, value in enumerate(statement.parameters, 1)}
        try:
            result = self._owner.execute(text(statement.sql), parameters)
        except exc.StatementError as error:
            error.hide_parameters = True  # They include the payload and the claim token.
            if isinstance(error.orig, Exception):
                if converted := convert_error(self.dialect, error.orig):
                    raise converted from None
                add_remedy(self.dialect, error.orig, error)
            raise
        return bool(result.returns_rows and result.all())

    def in_savepoint(self) -> bool:
        return bool(self._owner.in_nested_transaction())

    def abort(self) -> None:
        # SQLAlchemy now refuses every statement and commit until the outermost rollback.
        self._owner.invalidate()


class _DjangoExecutor(_Executor):
    """Uses the driver's connection, because Django's query log would keep the parameters."""

    def __init__(self, owner: Any, dialect: Dialect | None) -> None:
        self._owner = owner
        owner.validate_no_broken_transaction()
        owner.close_if_health_check_failed()
        owner.ensure_connection()
        super().__init__(owner.connection, dialect)

    def run(self, statement: Statement) -> bool:
        with self._owner.wrap_database_errors:  # It also tells Django to check the connection.
            return super().run(statement)

    def in_savepoint(self) -> bool:
        return any(self._owner.savepoint_ids)

    def abort(self) -> None:
        if self._owner.in_atomic_block:
            # Unlike set_rollback, this outlasts the end of a nested atomic block.
            self._owner.close()
        else:
            super().abort()


def _executor(connection: Any, dialect: Dialect | None) -> _Executor:
    if _is_async(connection):
        raise invalid("connection", "is asynchronous; use AsyncClient or Job.complete_in_async")
    if hasattr(connection, "exec_driver_sql"):
        return _SqlAlchemyExecutor(connection, dialect)
    if is_django(connection):
        return _DjangoExecutor(connection, dialect)
    return _Executor(connection, dialect)


def is_django(connection: object) -> bool:
    return isinstance(getattr(connection, "in_atomic_block", None), bool)


def is_instance(value: object, module: str, *classes: str) -> bool:
    """Like isinstance, for the classes of an optional package, which it does not import."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), c, ()) for c in classes))


@contextmanager
def _converting_errors(dialect: Dialect) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if converted := convert_error(dialect, error):
            raise converted from None  # The driver's error can quote the parameters.
        add_remedy(dialect, error, error)
        raise


def _package(connection: Any) -> str:
    """Returns the driver's package name, also for a subclass or a transparent proxy."""
    if hasattr(connection, "pgconn"):
        return "psycopg"
    packages: list[str] = [c.__module__.partition(".")[0] for c in connection.__class__.__mro__]
    return next((package for package in packages if package in _DRIVERS), packages[0])


def _require_transaction(connection: Any) -> None:
    """Rejects a connection on which each statement would commit by itself."""
    autocommit = getattr(connection, "autocommit", False) is True
    if hasattr(connection, "executescript"):  # sqlite3, which can begin implicitly before INSERT
        explicit = autocommit or connection.isolation_level is None
        autocommit = explicit and not connection.in_transaction
    elif hasattr(connection, "get_autocommit"):  # MySQL; bit 0 is SERVER_STATUS_IN_TRANS
        autocommit = connection.get_autocommit() and not getattr(connection, "server_status", 0) & 1
    elif hasattr(connection, "autocommit_state"):  # pymssql
        autocommit = connection.autocommit_state
    elif autocommit and hasattr(connection, "info"):  # psycopg and psycopg2; 0 is PQTRANS_IDLE
        autocommit = connection.info.transaction_status == 0
    if autocommit:
        raise invalid("connection", _AUTOCOMMIT)

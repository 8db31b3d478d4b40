"""Runs statements in the application's own transaction (E12), with each driver and framework."""

import inspect
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from ._errors import QueueBoxError, claim_lost, invalid
from ._statements import LOST, Dialect, Statement, Work, convert_error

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

_SQLALCHEMY_DIALECTS: dict[str, Dialect] = {"postgresql": "postgres"}

# Unlike a rollback, an error also makes PostgreSQL refuse the transaction's later statements.
_FAIL = "DO $$ BEGIN RAISE 'queuebox: the message cannot be completed'; END $$"


def execute(connection: Any, work: Work | None) -> None:
    """Does the work on a DB-API, SQLAlchemy or Django connection, or a SQLAlchemy session."""
    if not work:
        return
    if _is_async(connection):
        raise invalid("connection", "is asynchronous; use AsyncClient or Job.complete_in_async")
    executor = _executor_type(connection)(connection, work.options.dialect)
    try:
        for statement in work.statements(executor.dialect, executor.placeholder):
            with _converting_errors(executor.dialect):
                found = executor.run(statement)
            if statement.fenced and not found:
                raise claim_lost(LOST)
    except QueueBoxError:
        # Neither the application's rows without the completion, nor the completion without its
        # follow-ups, may commit.
        if work.completion:
            with suppress(Exception):  # A broken connection cannot commit either.
                executor.abort()
        raise


async def execute_async(connection: Any, work: Work | None) -> None:
    """Does the work on an asynchronous psycopg or SQLAlchemy connection or session."""
    if not work:
        return
    if hasattr(connection, "run_sync"):  # SQLAlchemy
        await connection.run_sync(execute, work)
        return
    if not _is_async(connection) or _package(connection) != "psycopg":
        raise invalid("connection", "must be an asynchronous psycopg or SQLAlchemy connection")
    _require_transaction(connection)
    async with connection.cursor() as cursor:
        try:
            for statement in work.statements("postgres", "%s"):
                with _converting_errors("postgres"):
                    await cursor.execute(statement.sql, statement.parameters)
        except QueueBoxError:
            if work.completion:
                with suppress(Exception):
                    await cursor.execute(_FAIL)
            raise


class _Executor:
    """The transaction of a DB-API connection.

    Each framework has a subclass. It passes on the driver's connection, because frameworks log
    parameters and quote them in errors.
    """

    def __init__(self, connection: Any, dialect: Dialect | None) -> None:
        if not hasattr(connection, "cursor"):
            raise invalid(
                "connection", f"must be a database connection, not {type(connection).__name__}"
            )
        self._connection = connection
        driver = getattr(connection, "driver_connection", connection)
        package = _package(driver)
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
        _require_transaction(driver)

    def run(self, statement: Statement) -> bool:
        """Runs a statement. For a procedure, it reports whether a row was returned."""
        with closing(self._connection.cursor()) as cursor:
            cursor.execute(statement.sql, statement.parameters)
            # A procedure can return several results, and any of them can be an error.
            found, more = False, self.dialect in ("mysql", "mssql")
            while more:
                found |= bool(cursor.description and cursor.fetchall())
                more = cursor.nextset()
            return found

    def abort(self) -> None:
        """Ensures that the transaction's writes cannot commit.

        After a rollback it begins an empty transaction, because the application still expects to
        end one, and its statements must not commit by themselves until then.
        """
        if self.dialect == "postgres":
            with suppress(Exception):
                self.run(Statement(_FAIL))
        elif self.dialect == "mysql":
            self.run(Statement("ROLLBACK AND CHAIN"))
        elif self.dialect == "sqlite":
            with suppress(Exception):  # A lost claim has already ended the transaction.
                self.run(Statement("ROLLBACK"))
            self.run(Statement("BEGIN"))
        else:
            self._connection.rollback()


class _SqlAlchemyExecutor(_Executor):
    def __init__(self, owner: Any, dialect: Dialect | None) -> None:
        self._owner = owner
        connection = owner.connection() if hasattr(owner, "get_bind") else owner
        if not connection.in_transaction():
            connection.begin()
        adapter, name = connection.connection.dbapi_connection, connection.dialect.name
        super().__init__(adapter, dialect or _SQLALCHEMY_DIALECTS.get(name))
        if connection.dialect.paramstyle == "numeric_dollar":
            self.placeholder = "$"
        if connection.dialect.driver == "asyncpg":
            _require_transaction(adapter)  # SQLAlchemy's adapter implements its autocommit mode.

    def abort(self) -> None:
        super().abort()
        if self.dialect != "postgres":
            self._owner.rollback()  # A session must forget the objects that it has not flushed.


class _DjangoExecutor(_Executor):
    def __init__(self, owner: Any, dialect: Dialect | None) -> None:
        self._owner = owner
        owner.ensure_connection()
        super().__init__(owner.connection, dialect)

    def abort(self) -> None:
        if self._owner.in_atomic_block:
            self._owner.set_rollback(True)  # Refuses later queries and skips on_commit functions.
        super().abort()


def _executor_type(connection: Any) -> type[_Executor]:
    if hasattr(connection, "get_bind") or hasattr(connection, "exec_driver_sql"):
        return _SqlAlchemyExecutor
    return _DjangoExecutor if hasattr(connection, "in_atomic_block") else _Executor


@contextmanager
def _converting_errors(dialect: Dialect) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if converted := convert_error(dialect, error):
            raise converted from None  # The driver's error can quote the parameters.
        raise


def _package(connection: Any) -> str:
    """Returns the driver's package name, also for a subclass or a transparent proxy."""
    packages: list[str] = [c.__module__.partition(".")[0] for c in connection.__class__.__mro__]
    return next((package for package in packages if package in _DRIVERS), packages[0])


def _is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "commit", None))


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
        raise invalid("connection", "is in autocommit mode; turn it off or begin a transaction")

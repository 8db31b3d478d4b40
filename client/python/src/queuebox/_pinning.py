"""Ties an asynchronous call to the transaction in which it was made.

A coroutine that is given to `create_task` starts later, perhaps after that transaction has ended.
Its statement would then commit by itself, or with the connection's next transaction.
"""

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import wraps
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary

from ._errors import invalid

F = TypeVar("F", bound=Callable[..., Any])

_ENDED = "has ended the transaction of this call; await the call inside it"

# The calls on each SQLAlchemy session and connection. A session's connections share its entry.
_calls: WeakKeyDictionary[Any, "_Calls"] = WeakKeyDictionary()


def is_instance(value: object, module: str, *classes: str) -> bool:
    """Like isinstance, for the classes of an optional package, which it does not import."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), c, ()) for c in classes))


class Pinned:
    """A connection, pool or engine, and the transaction that it was in. It sends no statement."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._is_open = _watch(connection)
        self._was_open = self._is_open()

    def check(self) -> None:
        """Raises an error if the transaction has ended."""
        if self._was_open and not self._is_open():
            raise invalid("connection", _ENDED)


class LockedPsycopg:
    """A psycopg connection whose lock the caller already holds."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.lock = nullcontext()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)


def pins_transaction(method: F) -> F:
    """Makes an `async def` method receive its connection as a Pinned or PinnedSqlAlchemy."""

    @wraps(method)
    def call(self: object, connection: object, *args: object, **options: object) -> object:
        return method(self, _pin(connection), *args, **options)

    # Frameworks, such as Starlette for a background task, await only a coroutine function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast(F, call)


def _pin(connection: Any) -> object:
    if is_instance(connection, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        connection = connection()
    if is_instance(connection, "sqlalchemy.ext.asyncio", "AsyncSession"):
        return PinnedSqlAlchemy(connection.sync_session)
    if is_instance(connection, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        if not connection.sync_connection:
            raise invalid("connection", "has not started; await it or use it in `async with`")
        return PinnedSqlAlchemy(connection.sync_connection)
    return Pinned(connection)


def _watch(connection: Any) -> Callable[[], bool]:
    """Returns a function that reports whether a driver's current transaction is open."""
    if is_instance(connection, "asyncpg", "Connection"):
        # asyncpg forgets its outermost transaction before it sends COMMIT or ROLLBACK.
        top = getattr(connection, "_top_xact", None)
        return lambda: bool(
            connection.is_in_transaction() and getattr(connection, "_top_xact", None) is top
        )
    if is_instance(connection, "psycopg", "AsyncConnection"):
        # 0 is PQTRANS_IDLE. A statement that runs outside a transaction also changes the status.
        blocks = getattr(connection, "_num_transactions", 1)
        if blocks or not connection.autocommit or not connection.lock.locked():
            return lambda: bool(
                connection.info.transaction_status != 0
                and getattr(connection, "_num_transactions", 1) >= blocks
            )
    return lambda: False


class PinnedSqlAlchemy:
    """A call on a synchronous session or connection, whose transaction waits for it to finish.

    SQLAlchemy does not order a commit or rollback behind another task's work. A statement could
    then follow the rollback, and commit with the pooled connection's next user.
    """

    def __init__(self, target: Any) -> None:
        self._target = target
        self._caller = _current_task()
        self._transaction = None
        self._after_commit = False
        if is_instance(target, "sqlalchemy.orm", "Session"):
            if target.autobegin and not target.in_transaction():
                target.begin()
            self._transaction = current_transaction(target)
            self._after_commit = has_committed(self._transaction)
            self._calls = _session_calls(target)
        else:
            self._calls = _calls.get(target) or _Calls()
            _watch_connection(target, self._calls)
        self._ends = self._calls.ends
        self._calls.unfinished += 1

    async def run(self, function: Callable[[Any], None]) -> None:
        """Calls the function with the session, connection or engine that must do the work."""
        from sqlalchemy.util import greenlet_spawn

        detached = _current_task() is not self._caller
        try:
            async with self._calls.turn():
                if detached:
                    # `async with` ends a session in a task, which fails if this one is connecting.
                    await asyncio.sleep(0)
                await greenlet_spawn(function, self._destination(detached))
        finally:
            self._calls.unfinished -= 1

    def _destination(self, detached: bool) -> Any:
        transaction = self._transaction
        if transaction and self._after_commit:
            if not detached and current_transaction(self._target) is transaction:
                return self._target
            if not transaction.nested:  # The session would begin a transaction that nobody commits.
                return self._target.get_bind()
            transaction = transaction.parent
        moved = transaction and current_transaction(self._target) is not transaction
        if moved or self._calls.ends != self._ends:
            raise invalid("connection", _ENDED)
        return self._target


class _Calls:
    """Runs the calls on one SQLAlchemy session or connection in turn."""

    def __init__(self) -> None:
        # How many transactions and savepoints can no longer take a call.
        self.ends = 0
        self.unfinished = 0
        self._lock = asyncio.Lock()
        self._holder: object = None

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        if self._holder is asyncio.current_task():  # The caller is a listener of a call's flush.
            yield
            return
        async with self._lock:
            self._holder = asyncio.current_task()
            try:
                yield
            finally:
                self._holder = None

    def wait(self) -> None:
        """Lets the calls of other tasks finish. It runs in one of SQLAlchemy's greenlets."""
        from sqlalchemy.util import await_only

        if self.unfinished:
            await_only(self._wait())

    async def _wait(self) -> None:
        await asyncio.sleep(0)  # A task that has just been created asks for its turn.
        async with self.turn():
            pass


def current_transaction(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


def has_committed(transaction: Any) -> bool:
    """Reports whether a session's transaction is calling its `after_commit` listeners."""
    return bool(
        transaction and not transaction.is_active and transaction._state.name == "COMMITTED"
    )


def _current_task() -> object:
    try:
        return asyncio.current_task()
    except RuntimeError:  # The call is an argument of asyncio.run.
        return None


def _session_calls(session: Any) -> _Calls:
    from sqlalchemy import event

    if session not in _calls:
        calls = _calls[session] = _Calls()
        event.listen(session, "before_commit", _wait)
        event.listen(session, "after_begin", _after_begin)
        root = session.get_transaction()
        for connection, *_ in root._connections.values() if root else ():
            _watch_connection(connection, calls)
    return _calls[session]


def _watch_connection(connection: Any, calls: _Calls) -> None:
    from sqlalchemy import event

    if connection not in _calls:
        event.listen(connection, "savepoint", _wait)
        event.listen(connection, "release_savepoint", _wait)
        event.listen(connection, "commit", _before_commit)
        event.listen(connection, "rollback", _before_rollback)
        event.listen(connection, "rollback_savepoint", _before_rollback)
    _calls[connection] = calls


def _after_begin(session: Any, _transaction: object, connection: Any) -> None:
    _watch_connection(connection, _calls[session])


def _wait(target: Any, *_: object) -> None:
    _calls[target].wait()


def _before_commit(connection: Any) -> None:
    _calls[connection].wait()
    _calls[connection].ends += 1


def _before_rollback(connection: Any, *_: object) -> None:
    _calls[connection].ends += 1
    _calls[connection].wait()

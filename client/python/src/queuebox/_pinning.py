"""Ties an asynchronous call to the transaction in which it was made.

A coroutine that is given to `create_task` starts later, perhaps after that transaction has ended.
Its statement would then commit by itself, or with the connection's next transaction.
"""

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import wraps
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary

from ._errors import invalid

F = TypeVar("F", bound=Callable[..., Any])

# How many transactions each SQLAlchemy connection has ended, or begun to end.
_ends: WeakKeyDictionary[Any, int] = WeakKeyDictionary()


def is_instance(value: object, module: str, *classes: str) -> bool:
    """Like isinstance, for the classes of an optional package, which it does not import."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), c, ()) for c in classes))


class Pinned:
    """A connection or session, and the transaction that it was in. It sends no statement."""

    def __init__(self, connection: Any) -> None:
        if is_instance(connection, "sqlalchemy.ext.asyncio", "async_scoped_session"):
            connection = connection()
        self.connection = connection
        self._is_open = _watch(connection)
        self._was_open = self._is_open()

    def check(self) -> None:
        """Raises an error if the transaction has ended."""
        if self._was_open and not self._is_open():
            raise invalid(
                "connection", "has ended the transaction of this call; await the call inside it"
            )


class CheckedPsycopg:
    """A psycopg connection that checks its transaction once a statement's turn has come."""

    def __init__(self, pinned: Pinned) -> None:
        self._pinned = pinned

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pinned.connection, name)

    @property
    def lock(self) -> AbstractAsyncContextManager[None]:
        return self._turn()

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        async with self._pinned.connection.lock:
            self._pinned.check()
            yield


def pins_transaction(method: F) -> F:
    """Makes an `async def` method receive its connection as a Pinned."""

    @wraps(method)
    def call(self: object, connection: object, *args: object, **options: object) -> object:
        return method(self, Pinned(connection), *args, **options)

    # Frameworks, such as Starlette for a background task, await only a coroutine function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast(F, call)


def _watch(connection: Any) -> Callable[[], bool]:
    """Returns a function that reports whether the current transaction is open."""
    if is_instance(connection, "sqlalchemy.ext.asyncio", "AsyncSession"):
        return _watch_session(connection.sync_session)
    if is_instance(connection, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        return _watch_connection(connection.sync_connection)
    if is_instance(connection, "asyncpg", "Connection"):
        return lambda: bool(connection.is_in_transaction())
    if is_instance(connection, "psycopg", "AsyncConnection"):
        # 0 is PQTRANS_IDLE. A statement that runs outside a transaction also changes the status.
        blocks = getattr(connection, "_num_transactions", 1)
        if blocks or not connection.autocommit or not connection.lock.locked():
            return lambda: bool(connection.info.transaction_status != 0)
    return lambda: False


def _watch_session(session: Any) -> Callable[[], bool]:
    if session.autobegin and not session.in_transaction():
        session.begin()
    transaction = session.get_nested_transaction() or session.get_transaction()
    # A transaction stays active while its `rollback` or `close` waits for the database.
    return lambda: bool(
        transaction and transaction.is_active and not getattr(transaction, "_current_fn", None)
    )


def _watch_connection(connection: Any) -> Callable[[], bool]:
    from sqlalchemy import event

    if connection not in _ends:
        _ends[connection] = 0
        for name in ("commit", "rollback", "rollback_savepoint"):
            event.listen(connection, name, _count_end)
    ends = _ends[connection]
    return lambda: _ends[connection] == ends


def _count_end(connection: Any, *_: object) -> None:
    _ends[connection] += 1

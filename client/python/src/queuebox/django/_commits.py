"""Follows the transactions of Django's database connections."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any


class AfterCommits:
    """Calls a function once the atomic blocks of the connections have committed, in any order."""

    def __init__(self, connections: Iterable[Any], function: Callable[[], None]) -> None:
        self._function = function
        self._hooks = {c: partial(self._committed, c) for c in connections if in_atomic(c)}
        for connection, hook in self._hooks.items():
            connection.on_commit(hook)
        if not self._hooks:
            function()

    def rolled_back(self) -> bool:
        """Reports whether a rollback has discarded one of the hooks."""
        return any(
            all(pending is not hook for _, pending, _ in connection.run_on_commit)
            for connection, hook in self._hooks.items()
        )

    def _committed(self, connection: Any) -> None:
        hook = self._hooks.pop(connection, None)  # A TestCase can call a hook twice.
        if hook and not self._hooks:
            self._function()


def in_atomic(connection: Any) -> bool:
    """Reports whether the application is in an atomic block. Those of a TestCase do not count."""
    return any(not block._from_testcase for block in connection.atomic_blocks)


def is_manual(connection: Any) -> bool:
    """Reports whether the application has turned autocommit off, without connecting."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    if connection.connection is None:
        return not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit  # pytest-django counts get_autocommit as database access.


def in_manual_transaction(connection: Any) -> bool:
    """Reports whether a transaction may be open whose commit runs no on_commit hooks."""
    driver = connection.connection
    if driver is None or not is_manual(connection):
        return False
    if connection.vendor == "postgresql":
        return bool(driver.info.transaction_status != 0)  # 0 is PQTRANS_IDLE.
    return bool(getattr(driver, "in_transaction", True))


def in_broken_transaction(connection: Any) -> bool:
    """Reports whether an error has left an atomic block unable to commit."""
    if not connection.in_atomic_block:
        return False
    if connection.needs_rollback:
        return True

    # PostgreSQL also aborts it after a failed query, which Django does not notice.
    if connection.vendor == "postgresql":
        return bool(connection.connection.info.transaction_status == 3)  # 3 is PQTRANS_INERROR.
    return False

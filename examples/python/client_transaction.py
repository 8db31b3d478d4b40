"""Settle claims and enqueue messages inside your own database transaction (rule E12).

These helpers run the statements from AdminService.GetTransactionSql through a DB-API driver
such as psycopg, psycopg2, sqlite3, PyMySQL or pyodbc. The same steps work in any language.

    statements = {s.name: s.sql for s in admin.GetTransactionSql(...).statements}
    with client_transaction(connection, statements, "complete", message_id, claim_token, None):
        cursor = connection.cursor()
        cursor.execute("INSERT INTO invoice ...")

Stop renewing the lease first. During the transaction, a row lock protects the claim.
"""

import contextlib
import re
import sys


class ClaimLost(Exception):
    """The claim is no longer valid. The transaction was rolled back."""


def execute(connection, sql, *parameters):
    """Runs a statement after converting its placeholders to the driver's style.

    A plain substitution works because each placeholder appears once, in order."""
    driver = sys.modules[type(connection).__module__.partition(".")[0]]
    placeholder = "?" if getattr(driver, "paramstyle", "pyformat") == "qmark" else "%s"
    sql = re.sub(r"\$\d+|@p\d+|\?", placeholder, sql)
    cursor = connection.cursor()
    cursor.execute(sql, parameters)
    return cursor


@contextlib.contextmanager
def client_transaction(connection, statements, settle, message_id, claim_token, *rest):
    """Settles the claim, runs the with block and commits both atomically.

    settle names the statement, and rest holds its arguments: "complete" (result), "retry"
    (delay in milliseconds or None, error) or "dead_letter" (reason code, error).

    Yields the outcome, such as "COMPLETED". Raises ClaimLost without running the block if the
    claim is lost. Any exception rolls back; the caller should retry serialization failures.
    """
    if getattr(connection, "in_transaction", None) is False:
        # The sqlite3 module begins a transaction only before a statement that starts with INSERT,
        # UPDATE or DELETE, so the settlement would otherwise autocommit.
        execute(connection, "BEGIN IMMEDIATE")
    try:
        row = execute(connection, statements[settle], message_id, claim_token, *rest).fetchone()
        if row is None:
            raise ClaimLost()
        yield row[0]
        if "notify" in statements:
            execute(connection, statements["notify"])
    except BaseException:
        connection.rollback()
        raise
    connection.commit()


def enqueue(connection, statements, payload, content_type=None, attributes=None, idempotency_key=None, ordering_key=None,
            priority=None, delay_ms=None, available_time=None, max_attempts=None, expire_time=None):
    """Enqueues a message when the caller's transaction commits. attributes is JSON text."""
    execute(connection, statements["enqueue"], payload, content_type, attributes, idempotency_key, ordering_key,
            priority, delay_ms, available_time, max_attempts, expire_time)


def outcome(connection, statements, message_id, claim_token):
    """Returns the claim's recorded outcome, or None. Use it after an unconfirmed COMMIT."""
    row = execute(connection, statements["outcome"], message_id, claim_token).fetchone()
    connection.rollback()
    return None if row is None else row[0]

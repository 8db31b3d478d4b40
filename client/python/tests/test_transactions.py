"""Client transactions (E12) with each supported driver and framework."""

import asyncio
import gc
import os
import re
import sqlite3
import traceback
import uuid
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from datetime import datetime, timedelta, timezone
from functools import cache
from unittest.mock import MagicMock, NonCallableMock
from urllib.parse import unquote, urlsplit

import asyncpg
import django.conf
import django.db.transaction
import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy.orm
from conftest import serve
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    create_async_engine,
)

from queuebox import AsyncClient, ClaimLostError, Client, MessageFailedError, QueueBoxError, Worker
from queuebox.testing import record_enqueues, run_handler

django.conf.settings.configure()
django.setup()

ENGINES = ["sqlite", "postgres", "mysql"]


def parameters(url):
    u = urlsplit(url)
    return {
        "host": u.hostname,
        "port": u.port,
        "user": u.username,
        "password": unquote(u.password or ""),
    }


def connect(url, autocommit=False):
    path = urlsplit(url).path
    if url.startswith("sqlite"):
        return sqlite3.connect(path, timeout=60, isolation_level=None if autocommit else "")
    if url.startswith("mysql"):
        return pymysql.connect(**parameters(url), database=path[1:], autocommit=autocommit)
    return psycopg.connect(url, autocommit=autocommit)


def query(url, sql):
    with closing(connect(url, autocommit=True)) as db, closing(db.cursor()) as cursor:
        cursor.execute(sql)
        return [row[0] for row in cursor.fetchall()] if cursor.description else None


@contextmanager
def new_database(engine, directory):
    """Yields the URL of an empty database."""
    if engine == "sqlite":
        yield f"sqlite://{directory}/db"
        return
    variable = f"QUEUEBOX_TEST_{engine.upper()}"
    if not (admin := os.getenv(variable)):
        listed = os.getenv("QUEUEBOX_TEST_REQUIRE", "").split(",")
        required = engine in listed or ("all" in listed and f"-{engine}" not in listed)
        (pytest.fail if required else pytest.skip)(f"needs {engine}: set {variable}")
    name = f"python_{uuid.uuid4().hex}"
    query(admin, f"CREATE DATABASE {name}")
    try:
        yield urlsplit(admin)._replace(path=name).geturl()
    finally:
        query(admin, f"DROP DATABASE {name}" + " (FORCE)" * (engine == "postgres"))


@pytest.fixture(scope="module")
def engines(tmp_path_factory):
    """Yields a function that returns an engine's database URL and server address."""

    @cache
    def start(engine):
        url = stack.enter_context(new_database(engine, tmp_path_factory.mktemp(engine)))
        return url, stack.enter_context(serve(url))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def url(engines, engine):
    return engines(engine)[0]


@pytest.fixture
def client(engines, engine):
    with Client(engines(engine)[1], timeout=60) as client:
        yield client


@pytest.fixture
def table(url, queue):
    query(url, f"CREATE TABLE t{queue.name} (v TEXT)")
    return f"t{queue.name}"


# Each of these runs one transaction. It yields the object for the SDK and a function that runs SQL.
@contextmanager
def dbapi(url, connect=connect):
    with closing(connect(url)) as db:
        yield db, lambda sql: db.cursor().execute(sql)
        db.commit()


def dbapi_psycopg2(url):
    return dbapi(url, psycopg2.connect)


def dbapi_mysqlclient(url):
    # It has no wheel for Linux, so it is not in the requirements.
    driver, name = pytest.importorskip("MySQLdb"), urlsplit(url).path[1:]
    return dbapi(url, lambda url: driver.connect(**parameters(url), database=name))


@contextmanager
def alchemy_connection(url, begin=sqlalchemy.Engine.connect):
    dialects = {"sqlite": "sqlite://", "mysql": "mysql+pymysql://"}
    dialect = dialects.get(urlsplit(url).scheme, "postgresql+psycopg://")
    engine = sqlalchemy.create_engine(
        dialect, creator=lambda: connect(url), poolclass=sqlalchemy.NullPool
    )
    with begin(engine) as db:
        yield db, lambda sql: db.execute(sqlalchemy.text(sql))
        db.commit()


def alchemy_session(url):
    return alchemy_connection(url, sqlalchemy.orm.Session)


def alchemy_scoped_session(url):
    @contextmanager
    def begin(engine):
        with closing(sqlalchemy.orm.scoped_session(sqlalchemy.orm.sessionmaker(engine))) as session:
            yield session

    return alchemy_connection(url, begin)


def django_settings(url):
    path = urlsplit(url).path
    if url.startswith("sqlite"):
        settings = {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": path,
            "OPTIONS": {"timeout": 60},
        }
    else:
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": path[1:]}
        settings |= {key.upper(): value for key, value in parameters(url).items()}
    return settings


@contextmanager
def django_atomic(url):
    handler = django.db.ConnectionHandler({"default": django_settings(url)})
    django.db.connections["default"] = handler["default"]
    with closing(django.db.connection) as db, django.db.transaction.atomic():
        yield db, lambda sql: db.cursor().execute(sql)


DRIVERS = [
    *[(engine, dbapi) for engine in ENGINES],
    ("postgres", dbapi_psycopg2),
    ("mysql", dbapi_mysqlclient),
]
FRAMEWORKS = [
    *[(engine, t) for engine in ENGINES for t in (alchemy_connection, alchemy_session)],
    ("postgres", alchemy_scoped_session),
    ("sqlite", django_atomic),
    ("postgres", django_atomic),
]


@pytest.mark.parametrize(("engine", "transaction"), DRIVERS + FRAMEWORKS)
def test_commit_and_rollback(url, queue, table, transaction):
    sent = queue.enqueue("first")
    [handle] = queue.claim(lease=600)
    handle.follow_up(queue, "follow-up")

    def work(value):
        with transaction(url) as (db, execute):
            handle.complete_in(db, value)
            queue.enqueue_in(db, value)
            execute(f"INSERT INTO {table} VALUES ('{value}')")
            if value == "rolled back":
                raise KeyError

    with pytest.raises(KeyError):
        work("rolled back")
    with pytest.raises(QueueBoxError, match="cannot follow complete_in"):
        handle.complete()
    work("committed")
    with pytest.raises(ClaimLostError):
        work("repeated")
    assert query(url, f"SELECT v FROM {table}") == [sent.result()] == ["committed"]

    later = datetime.now(timezone.utc) + timedelta(hours=1)
    with transaction(url) as (db, _):
        queue.enqueue_in(db, "later", available_time=later)
        queue.enqueue_in(db, "100% last?", attributes={"é": "$1"}, delay=0.001, expire_time=later)
    seen = []
    while len(seen) < 3:
        seen += [(h.data, h.attributes) for h in queue.claim(10, lease=600, wait=60)]
    assert sorted(seen) == [("100% last?", {"é": "$1"}), ("committed", {}), ("follow-up", {})]


@pytest.mark.parametrize(("engine", "transaction"), DRIVERS)
def test_delivers_what_the_rpc_would(engines, engine, url, queue, transaction):
    provider = TracerProvider()
    options = {
        "content_type": "x/y",
        "attributes": {"a": "'\\\"\U0001f600", "b": ""},
        "metadata": {"tenant": "é"},
        "ordering_key": "k\U0001f600",
        "priority": -(2**31),
        "max_attempts": 7,
    }
    payloads = [b"", b"plain", bytes(range(256))]
    with Client(engines(engine)[1], timeout=60, tracer_provider=provider) as client:
        raw = client.queue(queue.name, bytes)
        request = provider.get_tracer("test").start_as_current_span("request")
        with request as span, transaction(url) as (db, _):
            keys = [raw.enqueue_in(db, p, **options) for p in payloads]
        for key, payload in zip(keys, payloads, strict=True):
            [h] = raw.claim(lease=600, wait=60)
            assert (h.data, h.idempotency_key) == (payload, key)
            delivered = {name: getattr(h, name) for name in options}
            trace_id = delivered["metadata"].pop("traceparent").split("-")[1]
            assert (delivered, int(trace_id, 16)) == (options, span.context.trace_id)
            with transaction(url) as (db, _):
                h.complete_in(db, payload)
            assert raw.result(idempotency_key=key, timeout=60) == payload


@pytest.mark.parametrize("engine", ENGINES)
def test_reference_cancels_the_message(url, queue):
    with dbapi(url) as (db, _):
        generated = queue.enqueue_in(db, 1)
        assert queue.enqueue_in(db, 2, idempotency_key="mine") == "mine"
    assert re.fullmatch("tx-[0-9a-f]{30}", generated)
    assert [queue.cancel(idempotency_key=key) for key in (generated, "mine")] == ["CANCELLED"] * 2


@pytest.mark.parametrize("engine", ENGINES)
def test_enqueue_needs_no_server_and_no_queue(engine, tmp_path):
    with new_database(engine, tmp_path) as url:
        with serve(url):
            pass  # Creates the schema.
        client = Client("127.0.0.1:1")
        with dbapi(url) as (db, _):
            client.queue("new").enqueue_in(db, "rolled back")
            db.rollback()
            reference = client.queue("new").enqueue_in(db, "committed")
        # A client that has not started its thread has made no call, and survives a fork.
        assert client._core.runtime._thread is None
        with serve(url) as address, Client(address, timeout=60) as client:
            handles = client.queue("new").claim(10, wait=60)
            assert [(h.data, h.idempotency_key) for h in handles] == [("committed", reference)]


@pytest.mark.parametrize("engine", ["postgres", "mysql"])
def test_other_schema(engine, tmp_path):
    with new_database(engine, tmp_path) as url, new_database(engine, tmp_path) as other:
        schema, storage = urlsplit(other).path[1:], other
        if engine == "postgres":
            schema, storage = "staging", url + "&?"["?" not in url] + "schema=staging"
        with serve(storage) as address, Client(address, timeout=60, sql_schema=schema) as client:
            queue = client.queue("q")
            with dbapi(url) as (db, _):
                reference = queue.enqueue_in(db, 1)
            [handle] = queue.claim(lease=600, wait=60)
            with dbapi(url) as (db, _):
                handle.complete_in(db, 2)
            assert queue.result(idempotency_key=reference, timeout=60) == 2


@pytest.mark.parametrize("options", [{"sql_schema": 'a"b'}, {"sql_dialect": "oracle"}])
def test_invalid_client_option(options):
    with pytest.raises(QueueBoxError) as raised:
        Client(**options)
    assert [raised.value.field] == list(options)


@pytest.mark.parametrize("engine", ["postgres"])
def test_unknown_driver_needs_a_dialect(engines, engine, url, queue):
    class Unknown:
        def __init__(self, db):
            self.cursor = db.cursor

    with dbapi(url) as (db, _):
        with pytest.raises(QueueBoxError, match="sql_dialect"):
            queue.enqueue_in(Unknown(db), 1)
        Client(sql_dialect="postgres").queue(queue.name).enqueue_in(Unknown(db), 2)
    assert [handle.data for handle in queue.claim(10, wait=60)] == [2]


def refused_commit(transaction):
    """SQLAlchemy reports that it cannot commit. The others roll back without an error."""
    if "alchemy" in transaction.__name__:
        return pytest.raises(sqlalchemy.exc.PendingRollbackError)
    return nullcontext()


@pytest.mark.parametrize("known", [False, True], ids=["found by the database", "already known"])
@pytest.mark.parametrize(("engine", "transaction"), DRIVERS + FRAMEWORKS)
def test_lost_claim_commits_nothing_even_if_ignored(url, queue, table, transaction, known):
    queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    with dbapi(url) as (db, _):
        handle.complete_in(db)
    if known:
        handle._claim.state = "lost"
    with refused_commit(transaction), transaction(url) as (db, execute):
        execute(f"INSERT INTO {table} VALUES ('lost')")
        with pytest.raises(ClaimLostError) as raised:
            handle.complete_in(db)
        # Nothing can make a plain sqlite3 connection refuse writes until its next rollback.
        if not isinstance(db, sqlite3.Connection):
            with pytest.raises(Exception, match=r"(?i)aborted|read only|rolled back|closed|atomic"):
                execute(f"INSERT INTO {table} VALUES ('later')")
    assert query(url, f"SELECT v FROM {table}") == []
    assert handle._claim.token not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("engine", ["mysql"])
def test_database_error_in_a_completion_commits_nothing(engines, engine, url, queue, table):
    queue.enqueue(1)
    with Client(engines(engine)[1], timeout=60, sql_schema="missing") as client:
        [handle] = client.queue(queue.name).claim(lease=600)
        with dbapi(url) as (db, execute):
            execute(f"INSERT INTO {table} VALUES ('alone')")
            with pytest.raises(pymysql.Error):
                handle.complete_in(db)
    assert query(url, f"SELECT v FROM {table}") == []


@pytest.mark.parametrize(("engine", "transaction"), DRIVERS + FRAMEWORKS)
def test_refused_enqueue_commits_all_rows_or_none(engine, url, queue, table, transaction):
    aborts = engine == "postgres"
    with transaction(url) as (db, execute):
        execute(f"INSERT INTO {table} VALUES ('debit')")
        with pytest.raises(QueueBoxError, match="ordering_key"):
            queue.enqueue_in(db, 1, ordering_key="k" * 300)
        with pytest.raises(Exception, match="aborted") if aborts else nullcontext():
            execute(f"INSERT INTO {table} VALUES ('credit')")
    assert sorted(query(url, f"SELECT v FROM {table}")) == ([] if aborts else ["credit", "debit"])


@pytest.mark.parametrize(("engine", "transaction"), [("postgres", dbapi), *FRAMEWORKS])
def test_lost_claim_in_a_savepoint_commits_nothing(url, queue, table, transaction):
    queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    with dbapi(url) as (db, _):
        handle.complete_in(db)
    with refused_commit(transaction), transaction(url) as (db, execute):
        execute(f"INSERT INTO {table} VALUES ('lost')")
        if transaction is django_atomic:
            savepoint = django.db.transaction.atomic()
        else:
            savepoint = db.transaction() if transaction is dbapi else db.begin_nested()
        with pytest.raises(ClaimLostError), savepoint:
            handle.complete_in(db)
    assert query(url, f"SELECT v FROM {table}") == []


@pytest.mark.parametrize(("engine", "transaction"), FRAMEWORKS)
def test_framework_savepoint_can_enqueue_but_not_complete(url, queue, table, transaction):
    sent = queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    with refused_commit(transaction), transaction(url) as (db, execute):
        execute(f"INSERT INTO {table} VALUES ('alone')")
        savepoint = (
            django.db.transaction.atomic if transaction is django_atomic else db.begin_nested
        )
        with savepoint():
            queue.enqueue_in(db, 2)
        with pytest.raises(QueueBoxError, match="in a savepoint"), savepoint():
            handle.complete_in(db)
    assert (query(url, f"SELECT v FROM {table}"), sent.state().state) == ([], "PROCESSING")


@pytest.mark.parametrize("engine", ["postgres"])
@pytest.mark.parametrize(
    ("transaction", "error"),
    [(alchemy_session, sqlalchemy.exc.ProgrammingError), (django_atomic, django.db.Error)],
)
def test_other_errors_come_from_the_framework_without_the_payload(url, transaction, error):
    payload = uuid.uuid4().hex
    with pytest.raises(error) as raised, transaction(url) as (db, _):
        Client(sql_schema="missing").queue("q").enqueue_in(db, payload)
    assert payload not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize(
    ("engine", "transaction"),
    [(e, t) for e in ("postgres", "mysql") for t in (dbapi, alchemy_session)]
    + [("postgres", django_atomic)],
)
def test_an_unmigrated_database_names_the_remedy(engine, transaction, tmp_path):
    with (
        new_database(engine, tmp_path) as url,
        pytest.raises(Exception, match=r"queuebox-server migrate.*does not exist"),
        transaction(url) as (db, _),
    ):
        Client().queue("q").enqueue_in(db, 1)


@pytest.mark.parametrize("engine", ENGINES)
def test_invalid_input_through_sqlalchemy_names_the_field(url, queue):
    with pytest.raises(QueueBoxError) as raised, alchemy_session(url) as (session, _):
        queue.enqueue_in(session, 1, ordering_key="k" * 256)
    assert raised.value.field == "ordering_key"


@pytest.mark.parametrize("engine", ["sqlite", "mysql"])
def test_lost_claim_discards_the_pending_objects_of_a_session(url, queue, table):
    queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    with dbapi(url) as (db, _):
        handle.complete_in(db)
    with refused_commit(alchemy_session), alchemy_session(url) as (session, _):
        session.add(mapped(table)(v="lost"))
        with pytest.raises(ClaimLostError):
            handle.complete_in(session)
    assert query(url, f"SELECT v FROM {table}") == []


@pytest.mark.parametrize(("engine", "transaction"), DRIVERS)
@pytest.mark.parametrize(
    "options",
    [
        {"ordering_key": "k" * 256},
        {"idempotency_key": "k" * 256},
        {"content_type": "a\0"},
        {"attributes": {"a": "\0"}},
        {"metadata": {"a": "x" * 5000}},
    ],
    ids=lambda options: next(iter(options)),
)
def test_invalid_input_names_the_field(url, queue, transaction, options):
    payload = uuid.uuid4().hex
    with pytest.raises(QueueBoxError) as raised, transaction(url) as (db, _):
        queue.enqueue_in(db, payload, **options)
    assert (raised.value.code, raised.value.field) == ("INVALID_ARGUMENT", *options)
    assert payload not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("engine", ENGINES)
def test_invalid_follow_up_undoes_the_completion(url, queue):
    queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    handle.follow_up(queue, 2, ordering_key="k" * 256)
    with dbapi(url) as (db, _), pytest.raises(QueueBoxError, match="ordering_key"):
        handle.complete_in(db)
    handle.release()
    assert [h.data for h in queue.claim(10, wait=60)] == [1]


@pytest.mark.parametrize("engine", ENGINES)
def test_autocommit_needs_an_explicit_transaction(url, queue):
    sent = queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    with closing(connect(url, autocommit=True)) as db:
        with pytest.raises(QueueBoxError, match="autocommit"):
            handle.complete_in(db, 1)
        db.cursor().execute("BEGIN")
        handle.complete_in(db, 2)
        db.commit()
    assert sent.result() == 2


@pytest.mark.parametrize("engine", ENGINES)
def test_enqueue_outside_a_transaction_commits_at_once(url, queue):
    with closing(connect(url, autocommit=True)) as db, alchemy_session(url) as (session, _):
        for target in (db, session.get_bind()):
            reference = queue.enqueue_in(target, 1)
            assert queue.state(idempotency_key=reference).state == "PENDING"


def mapped(table):
    class Row(sqlalchemy.orm.declarative_base()):
        __tablename__ = table
        v = sqlalchemy.Column(sqlalchemy.Text, primary_key=True)

    return Row


@pytest.mark.parametrize("engine", ["postgres"])
def test_pending_writes_follow_a_completion_and_precede_only_ordered_messages(url, queue, table):
    queue.enqueue(1)
    [handle] = queue.claim(lease=600)
    handle.follow_up(queue, 2, ordering_key="k")
    row, steps = mapped(table), []

    def observe(_connection, _cursor, sql, *_):
        steps.append(re.search("INSERT|enqueue|complete", sql)[0])

    with alchemy_session(url) as (session, _):
        session.connection()
        sqlalchemy.event.listen(session.connection(), "before_cursor_execute", observe)
        session.add(row(v="first"))
        handle.complete_in(session)
        session.add(row(v="second"))
        queue.enqueue_in(session, 3)
        queue.enqueue_in(session, 4, ordering_key="k")
    assert steps == ["complete", "INSERT", "enqueue", "enqueue", "INSERT", "enqueue"]


@pytest.mark.parametrize("engine", ["postgres", "mysql"])
@pytest.mark.parametrize("event", ["after_flush", "before_commit"])
def test_session_listener_enqueues(url, queue, table, event):
    row, references = mapped(table), []

    def listen(session):
        def enqueue(*_):
            references.append(queue.enqueue_in(session, 1, ordering_key="k"))

        sqlalchemy.event.listen(session, event, enqueue, once=True)

    with suppress(KeyError), alchemy_session(url) as (session, _):
        listen(session)
        with session.begin_nested():
            session.add(row(v="rolled back"))
        raise KeyError
    with alchemy_session(url) as (session, _):
        listen(session)
        session.add(row(v="committed"))
    assert len(references) == 2
    assert [h.idempotency_key for h in queue.claim(10, wait=60)] == references[1:]


@pytest.mark.parametrize("engine", ["postgres"])
def test_after_commit_needs_the_engine(url, queue):
    references = []

    def enqueue(session):
        if session.in_nested_transaction():
            return
        with pytest.raises(QueueBoxError, match="pass the engine"):
            queue.enqueue_in(session, 1)
        references.append(queue.enqueue_in(session.get_bind(), 2))

    with alchemy_session(url) as (session, execute):
        sqlalchemy.event.listen(session, "after_commit", enqueue)
        with session.begin_nested():
            execute("SELECT 1")
        assert not references
    assert [h.idempotency_key for h in queue.claim(10, wait=60)] == references


def test_helpers_record_an_enqueue_on_a_mock():
    client = Client("127.0.0.1:1")
    with record_enqueues(client) as recorded:
        client.queue("q").enqueue_in(MagicMock(), 1)
        client.queue("q").enqueue_in(NonCallableMock(), 2)
        gc.collect()
    assert [message.data for message in recorded] == [1, 2]


class Wrapper:
    """Forwards attributes as a tracing library does, without the class of what it wraps."""

    def __init__(self, wrapped):
        self.wrapped = wrapped

    def __getattr__(self, name):
        return getattr(self.wrapped, name)


@pytest.mark.parametrize("engine", ["postgres"])
@pytest.mark.parametrize("transaction", [dbapi, alchemy_connection, alchemy_session, django_atomic])
def test_accepts_a_wrapped_connection(url, queue, transaction):
    with suppress(KeyError), transaction(url) as (db, _):
        queue.enqueue_in(Wrapper(db), "rolled back")
        raise KeyError
    with transaction(url) as (db, _):
        queue.enqueue_in(Wrapper(db), "committed")
    assert [h.data for h in queue.claim(10, wait=60)] == ["committed"]


@pytest.mark.parametrize("engine", ["postgres"])
@pytest.mark.parametrize("kind", ["psycopg", "asyncpg", "session"])
def test_accepts_a_wrapped_asynchronous_connection(url, queue, kind):
    alchemy = create_async_engine(
        "postgresql+psycopg://", async_creator=lambda: psycopg.AsyncConnection.connect(url)
    )

    async def main():
        if kind == "session":
            db = AsyncSession(alchemy)
        else:
            db = await (asyncpg if kind == "asyncpg" else psycopg.AsyncConnection).connect(url)
        begin = db.begin if kind == "session" else db.transaction
        producer = AsyncClient().queue(queue.name)
        with suppress(KeyError):
            async with begin():
                await producer.enqueue_in(Wrapper(db), "rolled back")
                raise KeyError
        async with begin():
            await producer.enqueue_in(Wrapper(db), "committed")
        await db.close()
        await alchemy.dispose()

    asyncio.run(main())
    assert [h.data for h in queue.claim(10, wait=60)] == ["committed"]


@pytest.mark.parametrize("transaction", [alchemy_connection, alchemy_session, django_atomic])
def test_helpers_forget_what_is_rolled_back(tmp_path, transaction):
    url, client = f"sqlite://{tmp_path}/empty", Client("127.0.0.1:1")
    queue = client.queue("q")

    def handle(job):
        with suppress(KeyError), transaction(url) as (db, _):
            job.complete_in(db)
            queue.enqueue_in(db, job.data)
            if job.data == "rolled back":
                raise KeyError

    runs = [run_handler(queue, handle, data) for data in ("committed", "rolled back")]
    assert [(run.outcome, len(run.enqueued)) for run in runs] == [("complete", 1), ("retry", 0)]

    with record_enqueues(client) as recorded, transaction(url) as (db, _):
        django_savepoint = django.db.transaction.atomic
        savepoint = django_savepoint if transaction is django_atomic else db.begin_nested
        queue.enqueue_in(db, "outer")
        with savepoint():
            queue.enqueue_in(db, "released")
        with suppress(KeyError), savepoint():
            queue.enqueue_in(db, "rolled back")
            raise KeyError
    assert [message.data for message in recorded] == ["outer", "released"]


@pytest.mark.parametrize("engine", ["sqlite"])
def test_returning_without_a_commit_fails_the_attempt(url, client, queue):
    worker = Worker(client)

    @worker.handler(queue)
    def handle(job):
        with closing(connect(url)) as db:
            job.complete_in(db)

    with worker, pytest.raises(MessageFailedError, match="without committing"):
        queue.enqueue(1, max_attempts=1).result()


@pytest.mark.parametrize("engine", ["postgres"])
@pytest.mark.parametrize("first", ["fails", "is lost"])
def test_scoped_session_carries_no_transaction_to_the_next_job(url, client, queue, table, first):
    worker = Worker(client)
    with alchemy_scoped_session(url) as (session, execute):

        @worker.handler(queue)
        def handle(job):
            if job.data == "is lost":
                with dbapi(url) as (db, _):
                    job.complete_in(db)
            job.complete_in(session)
            execute(f"INSERT INTO {table} VALUES ('{job.data}')")
            if job.data == "fails":
                raise KeyError
            session.commit()
            session.remove()

        _, second = (queue.enqueue(data, max_attempts=1) for data in (first, "succeeds"))
        with worker:
            second.result()
    assert query(url, f"SELECT v FROM {table}") == ["succeeds"]


@pytest.mark.parametrize("engine", ["postgres"])
def test_async_psycopg(engines, engine, url, table):
    async def main():
        db = await psycopg.AsyncConnection.connect(url)
        async with db, AsyncClient(engines(engine)[1], timeout=60) as client:
            queue = client.queue(table)
            async with db.transaction():
                reference = await queue.enqueue_in(db, 1)
            [handle] = await queue.claim(lease=600, wait=60)
            async with db.transaction():
                await handle.complete_in_async(db, 2)
            assert await queue.result(idempotency_key=reference, timeout=60) == 2
            for state in ("held", "lost"):
                handle._claim.state = state
                await db.execute(f"INSERT INTO {table} VALUES ('lost')")
                with pytest.raises(ClaimLostError):
                    await handle.complete_in_async(db)
                await db.commit()

    asyncio.run(main())
    assert query(url, f"SELECT v FROM {table}") == []


@pytest.mark.parametrize("engine", ["postgres"])
def test_no_statement_follows_the_rollback_after_a_sibling_fails(engines, engine, url, table):
    rollbacks = []

    class Cursor(psycopg.AsyncCursor):
        async def execute(self, *args, **options):
            try:
                return await super().execute(*args, **options)
            except psycopg.errors.InFailedSqlTransaction:
                # The caller of asyncio.gather was waiting for its turn.
                rollbacks.append(asyncio.create_task(self.connection.rollback()))
                await asyncio.sleep(0)
                raise

    async def main():
        db = await psycopg.AsyncConnection.connect(url, cursor_factory=Cursor)
        async with db, AsyncClient(engines(engine)[1], timeout=60) as client:
            queue = client.queue(table)
            await queue.enqueue(1)
            [handle] = await queue.claim(lease=600, wait=60)
            with pytest.raises(psycopg.errors.DivisionByZero):
                await db.execute("SELECT 1 / 0")
            with pytest.raises(psycopg.errors.InFailedSqlTransaction):
                await handle.complete_in_async(db)
            await asyncio.gather(*rollbacks)
            assert db.info.transaction_status == psycopg.pq.TransactionStatus.IDLE

    asyncio.run(main())


@pytest.mark.parametrize("engine", ["postgres"])
def test_cancelled_completion_does_not_commit_without_its_follow_ups(engines, engine, url, table):
    class Cursor(psycopg.AsyncCursor):
        async def execute(self, sql, *args, **options):
            await super().execute(sql, *args, **options)
            if "complete(" in sql:
                asyncio.current_task().cancel()
                await asyncio.sleep(0)

    async def main():
        db = await psycopg.AsyncConnection.connect(url, cursor_factory=Cursor)
        async with db, AsyncClient(engines(engine)[1], timeout=60) as client:
            queue = client.queue(table)
            sent = await queue.enqueue(1)
            [handle] = await queue.claim(lease=600, wait=60)
            handle.follow_up(queue, 2)
            with pytest.raises(asyncio.CancelledError):
                await asyncio.create_task(handle.complete_in_async(db))
            await db.commit()
            assert (await queue.state(sent.id)).state == "PROCESSING"

    asyncio.run(main())


@pytest.mark.parametrize("engine", ["postgres"])
def test_asyncpg(engines, engine, url, table):
    async def main():
        async with (
            asyncpg.create_pool(url, min_size=1) as pool,
            pool.acquire() as db,
            AsyncClient(engines(engine)[1], timeout=60) as client,
        ):
            queue = client.queue(table)
            for target in (db, pool):
                alone = await queue.enqueue_in(target, "alone")
                assert await queue.cancel(idempotency_key=alone) == "CANCELLED"
            with suppress(KeyError):
                async with db.transaction():
                    await queue.enqueue_in(db, "rolled back")
                    raise KeyError
            async with db.transaction():
                past = datetime.now(timezone.utc) - timedelta(hours=1)
                reference = await queue.enqueue_in(
                    db, 1, attributes={"é": "$1"}, available_time=past
                )
            [handle] = await queue.claim(10, lease=600, wait=60)
            assert (handle.data, handle.attributes) == (1, {"é": "$1"})
            for target, problem in ((db, "autocommit"), (pool, "pool")):
                with pytest.raises(QueueBoxError, match=problem):
                    await handle.complete_in_async(target)
            async with db.transaction():
                await handle.complete_in_async(db, 2)
            assert await queue.result(idempotency_key=reference, timeout=60) == 2
            async with db.transaction():
                await db.execute(f"INSERT INTO {table} VALUES ('lost')")
                with pytest.raises(asyncpg.InvalidSavepointSpecificationError) as raised:
                    async with db.transaction():
                        await handle.complete_in_async(db)
                assert isinstance(raised.value.__context__, ClaimLostError)

    asyncio.run(main())
    assert query(url, f"SELECT v FROM {table}") == []


@pytest.mark.parametrize(
    ("name", "driver"),
    [
        ("sqlite", "sqlite+aiosqlite"),
        ("postgres", "postgresql+psycopg"),
        ("postgres", "postgresql+asyncpg"),
        ("mysql", "mysql+asyncmy"),
    ],
)
def test_sqlalchemy_async_session(engines, name, driver):
    url, address = engines(name)
    url = sqlalchemy.make_url(url.replace("sqlite://", "sqlite:///")).set(driver, query={})
    engine = create_async_engine(url, poolclass=sqlalchemy.NullPool)

    async def main():
        async with AsyncClient(address, timeout=60) as client, AsyncSession(engine) as session:
            queue = client.queue(driver)
            sent = await queue.enqueue(1)
            [handle] = await queue.claim(lease=600)
            with pytest.raises(QueueBoxError, match="asynchronous"):
                handle.complete_in(session)
            for end in (session.rollback, session.commit):
                await handle.complete_in_async(session, end.__name__)
                await queue.enqueue_in(async_scoped_session(lambda: session, int), end.__name__)
                await end()
            assert await sent.result() == "commit"
            assert [h.data for h in await queue.claim(10, wait=60)] == ["commit"]
            with pytest.raises(ClaimLostError):
                await handle.complete_in_async(session)
            await session.rollback()
            await session.connection(execution_options={"isolation_level": "AUTOCOMMIT"})
            with pytest.raises(QueueBoxError, match="autocommit"):
                await handle.complete_in_async(session)
            for target in (session, engine):
                alone = await queue.enqueue_in(target, "alone")
                assert (await queue.state(idempotency_key=alone)).state == "PENDING"

    asyncio.run(main())

"""Client transactions (E12) with each supported driver and framework."""

import asyncio
import os
import sqlite3
import uuid
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime, timedelta, timezone
from functools import cache
from urllib.parse import unquote, urlsplit

import django.conf
import django.db.transaction
import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy.orm
from conftest import serve
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from queuebox import AsyncClient, ClaimLostError, Client, MessageFailedError, QueueBoxError, Worker

django.conf.settings.configure()
django.setup()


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


@pytest.fixture(scope="module")
def engines(server):
    """Yields a function that returns an engine's database URL and server address."""

    @cache
    def start(engine):
        if engine == "sqlite":
            return f"sqlite://{os.environ['DATABASE']}", server
        variable = f"QUEUEBOX_TEST_{engine.upper()}"
        if not (admin := os.getenv(variable)):
            listed = os.getenv("QUEUEBOX_TEST_REQUIRE", "").split(",")
            required = engine in listed or ("all" in listed and f"-{engine}" not in listed)
            (pytest.fail if required else pytest.skip)(f"needs {engine}: set {variable}")
        name = f"python_{uuid.uuid4().hex}"
        query(admin, f"CREATE DATABASE {name}")
        stack.callback(query, admin, f"DROP DATABASE {name}" + " (FORCE)" * (engine == "postgres"))
        url = urlsplit(admin)._replace(path=name).geturl()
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


# Each of these runs one transaction. It yields the object for the SDK and a function that runs SQL.
@contextmanager
def dbapi(url, connect=connect):
    with closing(connect(url)) as db:
        yield db, lambda sql: db.cursor().execute(sql)
        db.commit()


def dbapi_psycopg2(url):
    return dbapi(url, psycopg2.connect)


@contextmanager
def alchemy_connection(url, begin=sqlalchemy.Engine.connect):
    dialect = "sqlite://" if url.startswith("sqlite") else "postgresql+psycopg://"
    engine = sqlalchemy.create_engine(
        dialect, creator=lambda: connect(url), poolclass=sqlalchemy.NullPool
    )
    with begin(engine) as db:
        yield db, lambda sql: db.execute(sqlalchemy.text(sql))
        db.commit()


def alchemy_session(url):
    return alchemy_connection(url, sqlalchemy.orm.Session)


@contextmanager
def django_atomic(url):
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
    django.db.connections["default"] = django.db.ConnectionHandler({"default": settings})["default"]
    with closing(django.db.connection) as db, django.db.transaction.atomic():
        yield db, lambda sql: db.cursor().execute(sql)


@pytest.mark.parametrize(
    ("engine", "transaction"),
    [
        ("mysql", dbapi),
        ("postgres", dbapi_psycopg2),
        *[
            (e, t)
            for e in ("sqlite", "postgres")
            for t in (dbapi, alchemy_connection, alchemy_session, django_atomic)
        ],
    ],
)
def test_commit_and_rollback(url, queue, transaction):
    table = f"t{queue.name}"
    query(url, f"CREATE TABLE {table} (v TEXT)")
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


@pytest.mark.parametrize("engine", ["sqlite", "postgres", "mysql"])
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


@pytest.mark.parametrize("engine", ["sqlite"])
def test_returning_without_a_commit_fails_the_attempt(url, client, queue):
    worker = Worker(client)

    @worker.handler(queue)
    def handle(job):
        with closing(connect(url)) as db:
            job.complete_in(db)

    with worker, pytest.raises(MessageFailedError, match="without committing"):
        queue.enqueue(1, max_attempts=1).result()


def test_sqlalchemy_async_session(engines):
    url, address = engines("postgres")
    engine = create_async_engine(
        "postgresql+psycopg:" + url.partition(":")[2], poolclass=sqlalchemy.NullPool
    )

    async def main():
        async with AsyncClient(address, timeout=60) as client, AsyncSession(engine) as session:
            queue = client.queue("async")
            sent = await queue.enqueue(1)
            [handle] = await queue.claim(lease=600)
            with pytest.raises(QueueBoxError, match="asynchronous"):
                handle.complete_in(session)
            for end in (session.rollback, session.commit):
                await handle.complete_in_async(session, end.__name__)
                await queue.enqueue_in(session, end.__name__)
                await end()
            assert await sent.result() == "commit"
            assert [h.data for h in await queue.claim(10, wait=60)] == ["commit"]

    asyncio.run(main())


def test_expired_statements_are_used_while_the_server_is_down(tmp_path, monkeypatch):
    monkeypatch.setattr("queuebox._core._SQL_TTL", 0)
    url = f"sqlite://{tmp_path}/db"
    with serve(url) as address:
        queue = Client(address, timeout=60).queue("q")
        queue.enqueue(1)
        with dbapi(url) as (db, _):
            queue.enqueue_in(db, 2)
    with dbapi(url) as (db, _):
        queue.enqueue_in(db, 3)
    with serve(url) as address, Client(address, timeout=60) as client:
        seen = []
        while len(seen) < 3:
            seen += [handle.data for handle in client.queue("q").claim(3, lease=600, wait=60)]
    assert sorted(seen) == [1, 2, 3]

"""The conformance driver for both Python APIs. See docs/internals/write-a-client.md.

Commands and steps are written once, as coroutines. With the sync API they never suspend.
"""

import asyncio
import base64
import ctypes
import inspect
import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import asdict, dataclass
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any

import queuebox

Object = dict[str, Any]
ASYNC = sys.argv[1] == "asyncio"
INVALID_TEXT = "bad\0\udce9"
stdout_lock = threading.Lock()
handles: Object = {}
# A handler process keeps this unconnected client, which is enough to build follow-ups.
client: Any = queuebox.Client("localhost", tls=False, token="")
worker: Any = None
database: Object = {}
context: ContextVar[str | None] = ContextVar("context", default=None)


@dataclass
class Typed:
    unit_price: int
    gift_note: str | None = None
    total: Decimal | None = None
    paid_at: datetime | None = None
    receipt: bytes | None = None
    gift: bool = False


TYPES: dict[str | None, Any] = {"bytes": bytes, "typed": Typed}


def emit(**line: object) -> None:
    with stdout_lock:
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()


def describe(error: Exception) -> Object:
    parts = {name: getattr(error, name, "") for name in ("code", "reason", "field", "replaced_by")}
    key = getattr(error, "metadata", {}).get("batch_key")
    return {"message": str(error), "batch_key": key, **parts}


async def done(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def run_sync(coroutine: Coroutine[Any, Any, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError("the sync API suspended")


def durations(source: Object, **names: str) -> Object:
    return {name: source[key] / 1000 for name, key in names.items() if key in source}


def in_seconds(source: Object) -> Object:
    return {
        key.removesuffix("_ms"): value / 1000 if key.endswith("_ms") else value
        for key, value in source.items()
    }


def with_unix_times(fields: Object) -> Object:
    for name in [name for name in fields if name.endswith("_time")]:
        moment = fields.pop(name)
        fields[f"{name}_ms"] = moment and round(moment.timestamp() * 1000)
    return fields


def queue_of(name: str, spec: Object, task: str | None = None) -> Any:
    kind, settings = TYPES.get(spec.get("codec")), None
    if "settings" in spec:
        settings = queuebox.QueueSettings(**in_seconds(spec["settings"]))
    queue = client.queue(name, kind, kind, settings=settings)
    return queue.task(task, kind, kind) if task else queue


def printable(result: object) -> object:
    return base64.b64encode(result).decode() or None if isinstance(result, bytes) else result


def arguments(message: Object, codec: str = "json") -> Object:
    return {
        "data": base64.b64decode(message["data"]) if codec == "bytes" else message["data"],
        "idempotency_key": INVALID_TEXT if message.get("invalid_key") else message.get("key"),
        **{k: message.get(k) for k in ("ordering_key", "priority", "max_attempts", "attributes")},
        **{k: message.get(k) for k in ("group_key", "batch_key", "batch_queue", "after_batch")},
        **{k: message.get(k) for k in ("require_success", "leave_group", "leave_batch")},
        "replace_pending": message.get("replace_pending"),
        **durations(message, delay="delay_ms", max_delay="max_delay_ms"),
    }


def tracer_provider() -> object:
    from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

    class Printer(SpanProcessor):
        def on_end(self, span: Any) -> None:
            emit(
                event="span",
                name=span.name,
                trace_id=f"{span.context.trace_id:032x}",
                span_id=f"{span.context.span_id:016x}",
                parent_id=f"{span.parent.span_id:016x}" if span.parent else "",
            )

    provider = TracerProvider()
    provider.add_span_processor(Printer())
    return provider


def traced(carrier: Object) -> Any:
    if "traceparent" not in carrier:
        return nullcontext()
    from opentelemetry import propagate, trace

    return trace.use_span(trace.get_current_span(propagate.extract(carrier)))


async def connect_database(autocommit: bool = False) -> Any:
    options = {key: database[key] for key in ("host", "port", "user", "password")}
    if database["engine"] == "mysql" and ASYNC:
        from sqlalchemy import URL, NullPool
        from sqlalchemy.ext.asyncio import create_async_engine

        options["username"] = options.pop("user")
        url = URL.create("mysql+asyncmy", **options, database=database["name"])
        level = "AUTOCOMMIT" if autocommit else None
        return await create_async_engine(url, poolclass=NullPool, isolation_level=level).connect()
    options["autocommit"] = autocommit
    if database["engine"] == "mysql":
        options["ssl_disabled"] = True
        return __import__("pymysql").connect(**options, database=database["name"])
    psycopg = __import__("psycopg")
    kind = psycopg.AsyncConnection if ASYNC else psycopg
    return await done(kind.connect(**options, dbname=database["name"]))


async def run_sql(connection: Any, sql: str) -> None:
    if hasattr(connection, "exec_driver_sql"):
        await connection.exec_driver_sql(sql)
    else:
        await done(connection.cursor().execute(sql))


async def sleep(ms: int) -> None:
    end = time.monotonic() + ms / 1000
    while (remaining := end - time.monotonic()) > 0:
        with suppress(asyncio.CancelledError):
            await done((asyncio.sleep if ASYNC else time.sleep)(remaining))


async def gate(step: Object) -> None:
    while not os.path.exists(step["path"]):
        await sleep(step.get("ms", 20))


async def complete_tx(job: queuebox.Job, step: Object, event: Any) -> None:
    connection, failure = await connect_database(), None
    careless = step.get("ignore_error", False)
    try:
        if careless:
            await run_sql(connection, step["sql"])
        await done((job.complete_in_async if ASYNC else job.complete_in)(connection, step["value"]))
        if not careless:
            await run_sql(connection, step["sql"])
        event(event="tx_open")
        await gate(step)
        await done(connection.commit() if step["commit"] else connection.rollback())
    except queuebox.QueueBoxError as error:
        failure = describe(error)
        if careless:
            with suppress(Exception):  # SQLAlchemy refuses the commit.
                await done(connection.commit())
    await done(connection.close())
    event(event="tx_closed", error=failure)


async def save(job: queuebox.Job, step: Object, event: Any) -> None:
    try:
        if step["do"] == "report_progress":
            await done((job.report_progress_async if ASYNC else job.report_progress)(step["text"]))
        else:
            method = job.save_checkpoint_async if ASYNC else job.save_checkpoint
            await done(method(step.get("value"), step.get("progress")))
        event(event="saved", checkpoint=job.load_checkpoint())
    except queuebox.QueueBoxError as error:
        event(event="saved", error=describe(error))


async def handle(echo: bool, isolated: bool, task: str | None, job: queuebox.Job) -> object:
    event = partial(emit, id=job.id, attempt=job.attempt)
    event(
        event="started",
        task=task,
        max_attempts=job.max_attempts,
        context=context.get(),
        group_key=job.group_key,
        batch_key=job.batch_key,
        batch_queue=job.batch_queue,
        after_batch=job.after_batch,
        batch_outcome=vars(job.batch_outcome),
        checkpoint=job.load_checkpoint(),
    )
    try:
        if echo:
            return job.data
        for step in job.data:
            match step["do"] if step.get("attempt", job.attempt) == job.attempt else None:
                case "sleep":
                    await sleep(step["ms"])
                case "gate":
                    await gate(step)
                case "block" if isolated:
                    ctypes.PyDLL(None).usleep(step["ms"] * 1000)
                case "block":
                    time.sleep(step["ms"] / 1000)
                case "await_cancel":
                    if not ASYNC:
                        job.cancellation.wait()
                    elif not job.cancellation.cause:
                        with suppress(asyncio.CancelledError):
                            await asyncio.Future()
                    event(event="cancelled", cause=job.cancellation.cause)
                case "set_context":
                    context.set(step["value"])
                case "follow_up":
                    target = queue_of(step["queue"], {}, step["message"].get("task"))
                    job.follow_up(target, **arguments(step["message"]))
                case "complete_tx":
                    await complete_tx(job, step, event)
                case "save_checkpoint" | "clear_checkpoint" | "report_progress":
                    await save(job, step, event)
                case "return":
                    return step["value"]
                case "return_large":
                    return "x" * step["size"]
                case "return_invalid":
                    return object()
                case "return_nan":
                    return {"price": float("nan")}
                case "throw" if "cause" in step:
                    raise RuntimeError(step["text"]) from OSError(step["cause"])
                case "throw":
                    raise RuntimeError(step["text"])
                case "throw_invalid":
                    raise RuntimeError(INVALID_TEXT)
                case "panic":
                    raise SystemExit(3)
                case "crash":
                    os.kill(os.getpid(), signal.SIGKILL)
                case "reject":
                    raise queuebox.Reject(step["code"], step["text"])
                case "retry_after":
                    raise queuebox.RetryAfter(step["ms"] / 1000, step["text"])
                case "snooze":
                    raise queuebox.Snooze(step["ms"] / 1000)
        return None
    finally:
        event(event="finished")


def handle_sync(echo: bool, isolated: bool, task: str | None, job: queuebox.Job) -> object:
    return run_sync(handle(echo, isolated, task, job))


@contextmanager
def classify(job: queuebox.Job) -> Iterator[None]:
    """Reports the outcome that a handler chose, and gives an ordinary error another outcome."""
    recognized = partial(emit, event="recognized", id=job.id, attempt=job.attempt)
    try:
        yield
    except queuebox.Snooze:
        recognized(name="snooze")
        raise
    except queuebox.Reject:
        recognized(name="reject")
        raise
    except queuebox.RetryAfter:
        recognized(name="retry_after")
        raise
    except Exception as error:
        if 0 < job.max_attempts <= job.attempt:
            raise queuebox.Reject("wrapped", "wrapped") from error
        raise queuebox.RetryAfter(60, "wrapped") from error


async def work(c: Object) -> None:
    global worker
    background, isolated = c.get("background"), c.get("isolated", False)
    worker = (queuebox.AsyncWorker if ASYNC else queuebox.Worker)(
        client,
        middleware=[classify] if c.get("middleware") else [],
        on_failure=(lambda e: emit(event="failed", error=describe(e))) if background else None,
        **durations(c, stop_timeout="stop_timeout_ms"),
    )
    for q in c["queues"]:
        for task in [*q.get("tasks", ()), *([] if q.get("tasks_only") else [None])]:
            options = durations(c, lease="lease_ms", timeout="timeout_ms")
            options |= durations(q.get("task_timeouts_ms") or {}, timeout=task or "")
            if policy := (q.get("task_retries") or {}).get(task):
                options["retry"] = queuebox.RetryPolicy(**in_seconds(policy))
            worker.handler(
                queue_of(q["name"], q, task),
                concurrency=q["concurrency"],
                prefetch=q.get("prefetch"),
                processes=isolated,
                **options,
            )(partial(handle if ASYNC else handle_sync, q.get("echo", False), isolated, task))
    await done(worker.start() if background else worker.run())


async def schedule(queue: Any, c: Object) -> Object:
    match c["action"]:
        case "list":
            return {"names": [s.name for s in await done(queue.list_schedules())]}
        case "run":
            return {"id": (await done(queue.run_schedule(c["name"]))).id}
        case "preview":
            times = await done(queue.preview_schedule(c["name"], count=c.get("count", 5)))
            return {"times": [round(t.timestamp() * 1000) for t in times]}
        case "delete":
            await done(queue.delete_schedule(c["name"]))
            return {}
        case "put":
            message = arguments(c["message"], c["codec"])
            options = {k: message[k] for k in ("data", "attributes", "group_key")}
            options |= {k: c.get(k) for k in ("cron", "time_zone")} | durations(c, every="every_ms")
            s = await done(queue.put_schedule(c["name"], **options))
        case action:
            s = await done(getattr(queue, f"{action}_schedule")(c["name"]))
    names = ("name", "cron", "time_zone", "paused", "owner", "suspended")
    fields = {name: getattr(s, name) for name in names}
    return {**fields, "every_ms": s.every and round(s.every.total_seconds() * 1000)}


def listed(message: queuebox.ListedMessage) -> Object:
    fields = with_unix_times({k: v for k, v in vars(message).items() if not k.startswith("_")})
    try:
        return {**fields, "data": printable(message.data)}
    except queuebox.QueueBoxError:
        return {**fields, "data_failed": True}


async def messages(queue: Any, c: Object) -> Object:
    if c["action"] != "list":
        return {"count": await done(getattr(queue, c["action"])(**c["selection"]))}
    options = {name: c[name] for name in ("limit", "page_token", "include_data") if name in c}
    page = await done(queue.list_messages(**c["selection"], **options))
    return {"messages": [listed(m) for m in page.messages], "next_page_token": page.next_page_token}


async def batch_call(queue: Any, c: Object) -> Object:
    if c["action"] != "start":
        method = {
            "get": queue.get_batch,
            "cancel": queue.cancel_batch,
            "accept_failures": queue.accept_batch_failures,
        }[c["action"]]
        batch = await done(method(c["key"]))
        return {
            "batch": {**vars(batch), "create_time": None},
            "skipped_queues": batch.skipped_queues,
        }
    members = [
        queue_of(m["queue"], {}, m["message"].get("task")).member(**arguments(m["message"]))
        for m in c["members"]
    ]
    started = await done(queue.start_batch(members, **arguments(c["message"], c["codec"])))
    callback = {"id": started.callback.id, "duplicate": started.callback.duplicate}
    return {"key": started.key, "ids": started.member_ids, **callback}


async def execute(c: Object) -> Object:
    global client
    task = (c.get("messages") or [c.get("message", {})])[0].get("task")
    queue: Any = queue_of(c["queue"], c, task) if "queue" in c else None
    match c["op"]:
        case "connect":
            database.update(c.get("database", {}))
            names = ("address", "token", "ca_file", "cert_file", "key_file", "generate_keys")
            client = (queuebox.AsyncClient if ASYNC else queuebox.Client)(
                **{name: c[name] for name in names if name in c},
                **durations(c, timeout="deadline_ms"),
                tracer_provider=tracer_provider() if c.get("tracing") else None,
            )
        case "enqueue":
            with traced(c):
                sent = await done(queue.enqueue(**arguments(c["message"], c["codec"])))
            return {"id": sent.id, "duplicate": sent.duplicate}
        case "enqueue_batch":
            items = [queuebox.NewMessage(**arguments(m, c["codec"])) for m in c["messages"]]
            batch = await done(queue.enqueue_batch(items))
            return {"results": [{"id": sent.id, "duplicate": sent.duplicate} for sent in batch]}
        case "enqueue_tx":
            autocommit = c.get("autocommit", False)
            connection = await connect_database(autocommit)
            if not autocommit:
                await run_sql(connection, c["sql"])
            with traced(c):
                message = arguments(c["message"], c["codec"])
                reference = await done(queue.enqueue_in(connection, **message))
            if not autocommit:
                await done(connection.commit() if c["commit"] else connection.rollback())
            await done(connection.close())
            return {"reference": reference}
        case "wait":
            options = durations(c, timeout="timeout_ms")
            result = await done(queue.result(c.get("id"), idempotency_key=c.get("key"), **options))
            return {"result": printable(result)}
        case "state":
            state = await done(queue.state(c.get("id"), idempotency_key=c.get("key")))
            return with_unix_times({**vars(state), "result": printable(state.result)})
        case "declare":
            declared = await done(queue.declare())
            differences = [
                {"field": d.field, "declared": d.declared, "stored": d.stored}
                for d in declared.differences
            ]
            return {"applied": declared.applied, "differences": differences}
        case "stats":
            stats = asdict(await done(queue.stats()))
            age = stats.pop("oldest_due_age")
            return {"stats": {**stats, "oldest_due_age_ms": age.total_seconds() * 1000}}
        case "pause":
            await done(queue.pause())
        case "resume":
            await done(queue.resume())
        case "messages":
            return await messages(queue_of(c["queue"], c, c.get("task")), c)
        case "schedule":
            return await schedule(queue, c)
        case "batch":
            return await batch_call(queue, c)
        case "cancel":
            await done(queue.cancel(c["id"]))
        case "claim":
            options = durations(c, lease="lease_ms", wait="wait_ms")
            claimed = {h.id: h for h in await done(queue.claim(c["max"], **options))}
            handles.update(claimed)
            return {"ids": list(claimed)}
        case "settle":
            args = {"retry": ["failed"], "dead_letter": ["rejected", "failed"]}.get(c["action"], [])
            await done(getattr(handles[c["id"]], c["action"])(*args))
        case "await_cancel":
            signal = handles[c["id"]].cancellation
            return {"cause": await signal.wait_async() if ASYNC else signal.wait()}
        case "work":
            await work(c)
        case "status":
            status = worker.status()
            return {**vars(status), "error": status.error and describe(status.error)}
        case "stop":
            with suppress(queuebox.QueueBoxError):  # The failure callback has reported it.
                await done(worker.stop())
    return {}


async def main() -> None:
    read = sys.stdin.buffer.readline
    while line := await asyncio.to_thread(read) if ASYNC else read():
        command = json.loads(line)
        try:
            emit(ok=await execute(command))
        except Exception as error:
            emit(error=describe(error))
        if command["op"] == "work" and not command.get("background"):
            return


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    # asyncio.run would wait for the handlers that ignore cancellation.
    (asyncio.new_event_loop().run_until_complete if ASYNC else run_sync)(main())

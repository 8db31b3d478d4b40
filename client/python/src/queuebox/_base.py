"""The parts that the sync and asyncio APIs share.

A short call is returned as an operation, for the API to run. Any other is started on the client
thread, and returned as a future.
"""

import asyncio
import weakref
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any, Generic, TypeVar

from ._arguments import (
    Duration,
    EnqueueOptions,
    NewMessage,
    enqueue_request,
    integer,
    milliseconds,
    new_key,
    seconds,
    text,
)
from ._batches import Batches, Member, start_requests
from ._claim import Claim, Outcome
from ._codecs import Codec, R, T, codec_for, decode_result
from ._codes import MessageState
from ._core import Core, dead_reason, message_state, result_dropped
from ._endpoint import Endpoint, File
from ._errors import invalid
from ._messages import Messages
from ._renewer import MAX_BATCH
from ._runtime import Operation, Runtime, V
from ._schedules import Schedules
from ._statements import Dialect, SqlOptions, Work
from ._tracing import Tracer
from ._transport import Token, Transport, default_token
from ._values import (
    ANY_TASK,
    TASK_ATTRIBUTE,
    Declaration,
    MessageSnapshot,
    QueueSettings,
    optional_time,
)
from .v1.producer_service_pb2 import (
    CancelRequest,
    EnqueueRequest,
    EnqueueResponse,
    WaitMessageRequest,
    WaitMessageResponse,
)
from .v1.worker_service_pb2 import RenewRequest

H = TypeVar("H")


class BaseClient:
    def __init__(
        self,
        address: str | None = None,
        *,
        token: Token = None,
        tls: bool | None = None,
        ca_file: File = None,
        cert_file: File = None,
        key_file: File = None,
        timeout: Duration = 10,
        worker_id: str | None = None,
        generate_keys: bool = True,
        tracer_provider: object = None,
        sql_schema: str | None = None,
        sql_dialect: Dialect | None = None,
    ) -> None:
        """Creates a client. It connects on first use.

        Args:
            address: HOST or HOST:PORT. The default is QUEUEBOX_SERVER, or else 127.0.0.1:7420.
            token: A bearer token, or a function that returns one for each request. Several threads
                can call it at once. For a short blocking call, such as an enqueue, it runs on the
                caller's thread and has no timeout. The default is QUEUEBOX_TOKEN_FILE or
                QUEUEBOX_TOKEN.
            tls: Whether to use TLS. By default, only a loopback address without `ca_file` and
                `cert_file` uses plaintext. False is insecure on an untrusted network.
            ca_file: A PEM file of CAs to trust instead of the system's.
            cert_file: A PEM client certificate. All three files are read again after a failed
                connection.
            key_file: The PEM key of that certificate.
            timeout: The total time for an enqueue or cancel, including retries.
            worker_id: The name that operators see. The default is unique to this client.
            generate_keys: Give each enqueue without an idempotency key a generated one. If
                false, such an enqueue is not retried once it may have reached the server.
            tracer_provider: An OpenTelemetry TracerProvider, which enables tracing.
            sql_schema: Where `enqueue_in` and `complete_in` find QueueBox: a PostgreSQL or SQL
                Server schema (by default, queuebox), or a MySQL database (by default, the
                connection's). SQLite ignores it.
            sql_dialect: The database of those methods. By default, it follows from the driver.
        """
        runtime = Runtime()
        transport = Transport(
            runtime,
            Endpoint(address, tls, ca_file, cert_file, key_file),
            default_token() if token is None else token,
            seconds("timeout", timeout, positive=True),
        )

        tracer = Tracer(tracer_provider) if tracer_provider else None
        sql = SqlOptions(sql_schema, sql_dialect)
        self._core = Core(transport, text("worker_id", worker_id or ""), tracer, sql, generate_keys)
        weakref.finalize(self, self._core.close, wait=False).atexit = False


class BaseQueue(Generic[T, R]):
    def __init__(
        self,
        client: BaseClient,
        name: str,
        data: object,
        result: object,
        settings: QueueSettings | None = None,
        task: str | None = None,
    ) -> None:
        if not text("queue", name) or name != name.strip():
            raise invalid("queue", f"must be a name without surrounding whitespace, not {name!r}")
        if result is None and data is bytes:
            result = bytes
        if task is not None and not text("task", task):
            raise invalid("task", "must have a name")
        if not isinstance(settings, QueueSettings | None):
            raise invalid("settings", f"must be QueueSettings, not {type(settings).__name__}")

        self.name = name
        self._task = task
        self._settings = settings
        self._client = client  # A client closes when it is no longer referenced.
        self._core = client._core
        self._submit = self._core.runtime.submit
        self._schedules = Schedules(self._core.transport, name)
        self._batches = Batches(self._core.transport, name)
        self._codecs: tuple[Codec[T], Codec[R]] = (
            codec_for("data", data),
            codec_for("result", result),
        )
        self._messages = Messages(self._core.transport, name, task, self._codecs[0])

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def _run(self, operation: Operation[V]) -> V:
        return self._core.runtime.run(operation)

    async def _run_async(self, operation: Operation[V]) -> V:
        return await asyncio.wrap_future(self._submit(operation))

    def _request(self, data: T, options: EnqueueOptions, path: str = "") -> EnqueueRequest:
        request = enqueue_request(self.name, self._codecs[0], data, options, path)
        if self._task:
            request.attributes[TASK_ATTRIBUTE] = self._task
        if request.attributes.get(TASK_ATTRIBUTE) == ANY_TASK:
            raise invalid(path + "task", 'must not be "*", which only registers a handler')
        if self._settings:
            self._core.declarer.add(self.name, self._settings)
        return request

    def _declare(self, settings: QueueSettings | None) -> Operation[Declaration]:
        request = (settings or self._settings or QueueSettings())._request(self.name)
        request.defer_to_workers = True
        return partial(self._core.declare, request)

    def _whole_queue(self) -> str:
        """Returns the queue's name, for a call that covers all of its tasks."""
        if self._task:
            raise invalid("task", "cannot be counted, paused or resumed separately; use its queue")
        return self.name

    def _state(self, message_id: str | None, key: str | None) -> Operation[WaitMessageResponse]:
        request = WaitMessageRequest(**self._target(message_id, key))
        return partial(self._core.transport.call, "WaitMessage", request)

    def _snapshot(self, r: WaitMessageResponse) -> MessageSnapshot[R]:
        state = message_state(r.state)
        has_result = state is MessageState.COMPLETED and not result_dropped(r)
        return MessageSnapshot(
            id=r.message_id,
            state=state,
            finished=r.finished,
            result=decode_result(self._codecs[1], r.result) if has_result else None,
            dead_reason=dead_reason(r.dead_reason),
            reason_code=r.reason_code,
            last_error=r.last_error,
            progress=r.progress,
            replaced_by=r.replaced_by,
            attempt=r.attempt,
            create_time=optional_time(r, "create_time"),
            claim_time=optional_time(r, "claim_time"),
            finish_time=optional_time(r, "finish_time"),
            refused=r.refused,
        )

    def _enqueue(self, data: T, options: EnqueueOptions) -> Operation[EnqueueResponse]:
        return partial(self._core.enqueue, self._request(data, options))

    def _enqueue_batch(
        self, items: Iterable[T | NewMessage[T]]
    ) -> Operation[list[EnqueueResponse]]:
        if isinstance(items, str | bytes | dict) or not isinstance(items, Iterable):
            raise invalid("items", f"must be an iterable of messages, not {type(items).__name__}")
        messages = (item if isinstance(item, NewMessage) else NewMessage(item) for item in items)
        requests = [
            self._request(m.data, m.options, f"requests[{i}].") for i, m in enumerate(messages)
        ]
        return partial(self._core.enqueue_batch, requests)

    def _start_batch(
        self, members: Iterable[Member], data: T, options: EnqueueOptions
    ) -> tuple[str, Operation[list[EnqueueResponse]]]:
        if options.get("after_batch"):
            raise invalid("after_batch", "is set by start_batch")
        key = options.get("idempotency_key") or new_key("batch-")
        callback = self._request(data, {**options, "idempotency_key": key, "after_batch": key})
        requests = start_requests(key, members, callback)
        return key, partial(self._core.start_batch, requests)

    def _wait(
        self, message_id: str | None, key: str | None, timeout: Duration | None
    ) -> Future[bytes]:
        request = WaitMessageRequest(**self._target(message_id, key))
        limit = None if timeout is None else seconds("timeout", timeout)
        return self._submit(partial(self._core.wait, request, limit))

    def _cancel(self, message_id: str | None, key: str | None) -> Operation[MessageState]:
        request = CancelRequest(**self._target(message_id, key))
        return partial(self._core.cancel, request)

    def _target(self, message_id: str | None, key: str | None) -> dict[str, Any]:
        if (message_id is None) == (key is None):
            raise invalid("message_id", "or idempotency_key must be set, but not both")
        field, value = ("message_id", message_id) if key is None else ("idempotency_key", key)
        return {"queue": self.name, field: text(field, value)}

    def _claim(
        self,
        handle: Callable[["BaseQueue[T, R]", Claim], H],
        count: int,
        lease: Duration,
        wait: Duration,
    ) -> Future[list[H]]:
        if self._task:
            raise invalid("queue", "must not be a task, because a claim returns any message")
        count = integer("max_messages", count, 1, MAX_BATCH)
        lease_ms, wait_seconds = milliseconds("lease", lease), seconds("wait", wait)

        async def claim() -> list[H]:
            max_outage = self._core.transport.timeout
            claims = await self._core.claim(self.name, count, lease_ms, wait_seconds, max_outage)
            handles = [handle(self, claim) for claim in claims]
            await asyncio.gather(*map(self._core.renewer.confirm, claims), return_exceptions=True)
            for claim in claims:
                claim.started = True
            return [h for h, claim in zip(handles, claims, strict=True) if claim.state == "held"]

        return self._submit(claim)

    def _detach(self, claim: Claim, outcome: Outcome) -> Future[Work]:
        return self._submit(partial(self._core.detach, claim, outcome))

    def _save(self, claim: Claim, request: RenewRequest) -> Future[None]:
        return self._submit(partial(self._core.renewer.save, claim, request))

"""gRPC calls and their retries.

`call` and `send` run on any thread. Except on the client thread, they block and never suspend.
"""

import asyncio
import math
import os
import random
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty

from ._codes import Code, ErrorReason
from ._endpoint import Endpoint
from ._errors import QueueBoxError, describe, from_rpc, invalid, is_outage, is_temporary
from ._runtime import Runtime, log, resolve, start_thread
from .v1.admin_service_pb2_grpc import AdminServiceStub
from .v1.producer_service_pb2_grpc import ProducerServiceStub
from .v1.worker_service_pb2_grpc import WorkerServiceStub

VERSION = "0.1.0"
USER_AGENT = f"queuebox-python/{VERSION}"
Token = str | Callable[[], str] | None
# Receives the transient error of each try, or None once the server has answered.
Observer = Callable[[QueueBoxError | None], None]
Headers = tuple[tuple[str, str], ...]
_TLS_FAILURE = re.compile(r"(?i)\b(ssl|tls) handshake|SSL routines|handshake (read )?failed")

# Durations in seconds.
MAX_WAIT = 20
_CREDENTIAL_GRACE = 30
_PROBE_AFTER_IDLE = 5
_REOPEN_AFTER = 4
_WARNING_INTERVAL = 30


def backoff(failures: int, limit: float = 1) -> float:
    return min(0.05 * 2.0 ** min(failures, 10), limit) * random.uniform(0.5, 1)


class Transport:
    def __init__(self, runtime: Runtime, endpoint: Endpoint, token: Token, timeout: float) -> None:
        self.runtime = runtime
        self.endpoint = endpoint
        self.timeout = timeout
        self._token = token
        self._headers = _authorization(token) if token and not callable(token) else ()
        # Guards opening and closing the channel. A signal handler may close it during a call.
        self._lock = threading.RLock()
        self._channel: grpc.Channel
        self._methods: dict[str, Any] = {}
        self._last_response = -math.inf
        self._reopen_at = math.inf
        self._last_warning: dict[str, float] = {}
        runtime.on_close.append(self._disconnect)

    def _open(self) -> dict[str, Any]:
        with self._lock:
            self.runtime.check_open()
            if not self._methods:
                # grpc.aio is not used, because it shares one poller with the application's loops.
                self._channel = self.endpoint.open(USER_AGENT)
                self._methods = _stubs(self._channel)
            return self._methods

    def _disconnect(self) -> None:
        """Closes the channel. Its calls fail with CANCELLED, and their outcome is unknown."""
        with self._lock:
            self._reopen_at = math.inf
            if self._methods:
                self._methods = {}
                self._channel.close()

    @contextmanager
    def method(self, name: str) -> Iterator[Any]:
        """Yields an RPC's stub, and opens the channel on first use."""
        self.runtime.check_open()
        methods = self._methods or self._open()
        try:
            yield methods[name]
        except ValueError:  # gRPC starts no call on a channel that another thread has closed.
            if methods is self._methods:
                raise
            raise QueueBoxError("the channel was closed", Code.UNAVAILABLE) from None

    def fetch_headers(self) -> Headers:
        """Runs the token callback, if any. It can block, so the client thread must not call it."""
        if not callable(self._token):
            return self._headers
        try:
            return _authorization(self._token())
        except Exception as error:
            raise _token_failed(describe(error)) from None

    async def headers(self, timeout: float) -> Headers:
        if not callable(self._token):
            return self._headers
        if not self.runtime.on_client_thread():
            began = monotonic()
            headers = self.fetch_headers()
            if 0 < timeout <= monotonic() - began:  # gRPC would report an unknown outcome.
                raise _token_failed("it returned after the call's timeout")
            return headers
        fetched: asyncio.Future[Headers | QueueBoxError] = asyncio.Future()

        def fetch() -> None:
            try:
                self.runtime.post(resolve, fetched, self.fetch_headers())
            except QueueBoxError as error:
                self.runtime.post(resolve, fetched, error)

        start_thread("token", fetch)
        await asyncio.wait([fetched], timeout=timeout)
        result = fetched.result() if fetched.done() else _token_failed("timed out")
        if isinstance(result, QueueBoxError):
            raise result
        return result

    async def send(
        self, name: str, request: Any, timeout: float, *, wait_for_ready: bool = False
    ) -> Any:
        """Sends a request once."""
        deadline = monotonic() + timeout
        headers = await self.headers(timeout)
        options = {
            "timeout": deadline - monotonic(),
            "metadata": headers,
            "wait_for_ready": wait_for_ready,
        }

        try:
            with self.method(name) as stub:
                if self.runtime.on_client_thread():
                    response = await self._response(stub.future(request, **options))
                else:
                    response = stub(request, **options)
        except grpc.RpcError as failure:
            raise self._failed(request, from_rpc(failure)) from None

        self._last_response = monotonic()
        self._reopen_at = math.inf
        return response

    async def _response(self, call: Any) -> Any:
        done: asyncio.Future[None] = asyncio.Future()
        call.add_done_callback(lambda _: self.runtime.post(resolve, done, None))
        try:
            await done
        finally:
            call.cancel()
        return call.result()

    def _failed(self, request: Any, error: QueueBoxError) -> QueueBoxError:
        """Notes what a failure says about the connection, and returns the error to raise."""
        unreachable = error.code is Code.UNAVAILABLE and not error.reason
        if error.code is Code.UNAUTHENTICATED:
            with self._lock:
                if self.endpoint.reload():  # The connection's certificate may have expired.
                    self._disconnect()

        if error.reason:
            self._reopen_at = math.inf
        elif unreachable:
            # While a name does not resolve, a channel retries it less and less often, up to
            # every two minutes. No option changes that, but a new channel resolves at once.
            with self._lock:
                self._reopen_at = min(self._reopen_at, monotonic() + _REOPEN_AFTER)
                new_tls_files = self.endpoint.reload()
                if new_tls_files or monotonic() >= self._reopen_at:
                    self._disconnect()

        if unreachable and self.endpoint.guessed_tls and _TLS_FAILURE.search(str(error)):
            error.args = (f"{error}; if the server has no TLS, set QUEUEBOX_SERVER_PLAINTEXT=true",)
        self._last_response = -math.inf if error.outcome_unknown else monotonic()

        if (
            error.code is Code.RESOURCE_EXHAUSTED
            and not error.reason
            and request.ByteSize() > 1 << 20
        ):
            # gRPC rejects a very large request before the server can validate it.
            return invalid(
                "payload",
                f"is too large ({error}); send a reference to the data, or a smaller batch",
                ErrorReason.PAYLOAD_TOO_LARGE,
            )
        return error

    async def call(self, name: str, request: Any, *, idempotent: bool = True) -> Any:
        """Sends a request, and retries it within the client's timeout while that is safe."""
        deadline, failures, maybe_applied = monotonic() + self.timeout, 0, False
        cause: QueueBoxError | None = None
        # A channel with outdated TLS files never becomes ready. A failed try replaces it.
        wait = not (idempotent and self.endpoint.tls)
        while True:
            try:
                await self._connect(deadline)
                return await self.send(name, request, deadline - monotonic(), wait_for_ready=wait)
            except QueueBoxError as error:
                maybe_applied |= error.outcome_unknown
                error.outcome_unknown = maybe_applied

                renewable = callable(self._token) or self.endpoint.has_certificate
                rotated = error.code is Code.UNAUTHENTICATED and renewable and not failures
                if error.reason is ErrorReason.INTERNAL or not (is_temporary(error) or rotated):
                    raise

                # The timeout of an unsent retry must not hide why the earlier tries failed.
                if cause is None or maybe_applied or error.code != Code.DEADLINE_EXCEEDED:
                    cause = error

                delay = max(backoff(failures), error.retry_delay)
                if (maybe_applied and not idempotent) or monotonic() + delay >= deadline:
                    raise self.unavailable(name, cause, maybe_applied) from None

            failures += 1
            await self.runtime.sleep(delay)

    async def poll(
        self,
        name: str,
        request: Any,
        wait_until: float,
        *,
        max_outage: float = math.inf,
        retry_until: float = math.inf,
        observe: Observer = lambda _: None,
    ) -> tuple[Any, float]:
        """Retries a long poll up to a limit. Returns the response and when its try was sent."""
        failures, rejected_since = 0, math.inf
        while True:
            sent = monotonic()
            # A retry does not wait, so that the end of an outage shows at once.
            wait = 0 if failures else min(max(wait_until - sent, 0), MAX_WAIT)
            if hasattr(request, "wait_ms"):
                request.wait_ms = math.ceil(wait * 1000)

            try:
                response = await self.send(name, request, wait + max(self.timeout, 1))
            except QueueBoxError as error:
                now = monotonic()
                retry_until = min(retry_until, now + max_outage)
                if error.code is Code.UNAUTHENTICATED:
                    # The credential may be in rotation. A long wait shows that it was accepted.
                    rejected_since = now if now - sent > 5 else min(rejected_since, now)
                    if now >= min(rejected_since + _CREDENTIAL_GRACE, retry_until):
                        raise
                elif not is_outage(error):
                    raise
                if now >= retry_until:
                    raise self.unavailable(name, error, name == "Claim") from None

                self.warn(name, error)
                observe(error)
                await asyncio.sleep(
                    min(max(backoff(failures), error.retry_delay), retry_until - now)
                )
                failures += 1
            else:
                observe(None)
                return response, sent

    async def _connect(self, deadline: float) -> None:
        """Checks an unused or failed connection with a request that is safe to retry.

        grpcio does not report whether a failed request left the process. Without this check, the
        client could never say that an enqueue was not applied.
        """
        if monotonic() - self._last_response < _PROBE_AFTER_IDLE:
            return
        try:
            await self.send("Check", Empty(), deadline - monotonic())
        except QueueBoxError as error:
            if error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED):
                error.outcome_unknown = False
                raise

    def unavailable(self, name: str, cause: QueueBoxError, maybe_applied: bool) -> QueueBoxError:
        if cause.code is Code.RESOURCE_EXHAUSTED:
            return cause
        effect = "may have been applied" if maybe_applied else "was not applied"
        error = QueueBoxError(
            f"{name} failed because the server at {self.endpoint.address} is unavailable; "
            f"the request {effect}: {cause}",
            Code.UNAVAILABLE,
            cause.reason,
            cause.metadata,
        )
        error.outcome_unknown = maybe_applied
        return error

    def warn(self, name: str, error: QueueBoxError) -> None:
        """Logs a failed call, at most once per interval for each RPC."""
        if monotonic() - self._last_warning.get(name, -math.inf) >= _WARNING_INTERVAL:
            self._last_warning[name] = monotonic()
            log.warning("%s to %s failed; retrying: %s", name, self.endpoint.address, error)


def _stubs(channel: grpc.Channel) -> dict[str, Any]:
    methods: dict[str, Any] = {}
    for stub in (AdminServiceStub, ProducerServiceStub, WorkerServiceStub):
        methods.update(vars(stub(channel)))
    methods["Check"] = channel.unary_unary("/grpc.health.v1.Health/Check", Empty.SerializeToString)
    return methods


def default_token() -> Token:
    if not (path := os.getenv("QUEUEBOX_TOKEN_FILE")):
        return os.getenv("QUEUEBOX_TOKEN")
    if (
        not os.path.isfile(path)
        or not os.access(path, os.R_OK)
        or not Path(path).read_bytes().strip()
    ):
        raise invalid("QUEUEBOX_TOKEN_FILE", f"must name a readable file with a token, not {path}")
    return Path(path).read_text


def _token_failed(why: str) -> QueueBoxError:
    return QueueBoxError(f"the token callback failed: {why}", Code.UNAVAILABLE)


def _authorization(token: object) -> Headers:
    # gRPC's own error for an invalid header would quote the token.
    if not isinstance(token, str) or not token.isascii() or not token.strip().isprintable():
        raise invalid("token", "must be a str of printable ASCII characters")
    return (("authorization", f"Bearer {token.strip()}"),)

"""Declares a producer's queue settings in the background.

It does not use the client's thread or channel, after which a process cannot fork. Each try has
its own channel, and a fork waits until that is closed and gRPC has had time to shut down.
"""

import atexit
import os
import threading
from collections import deque
from copy import copy
from time import monotonic, sleep
from weakref import WeakSet

import grpc

from ._codes import Code
from ._errors import QueueBoxError, from_rpc, is_outage
from ._runtime import Runtime, log, start_thread
from ._transport import USER_AGENT, Transport, backoff
from ._values import QueueSettings
from .v1.producer_service_pb2 import DeclareQueueRequest, DeclareQueueResponse
from .v1.producer_service_pb2_grpc import ProducerServiceStub

# Durations in seconds.
_CLOSE_TIMEOUT = 2
_FORK_TIMEOUT = 1
_GRPC_SHUTDOWN_TIME = 0.25
_MAX_BACKOFF = 5

_declarers: WeakSet["Declarer"] = WeakSet()
_channels: set[grpc.Channel] = set()
_channel_open = threading.Lock()
_can_fork_at = 0.0


class Declarer:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._reset()
        _declarers.add(self)

    def _reset(self) -> None:
        self._changed = threading.Condition()
        self._seen: set[tuple[str, QueueSettings]] = set()
        # A thread runs while this is not empty.
        self._pending: deque[DeclareQueueRequest] = deque()
        self._failures = 0
        self._closed = False

    def add(self, queue: str, settings: QueueSettings) -> None:
        """Starts a declaration, unless it has done so before. It neither blocks nor fails."""
        with self._changed:
            if self._closed or (queue, settings) in self._seen:
                return
            self._seen.add((queue, settings))
            request = settings._request(queue)
            request.defer_to_workers = True
            try:
                Runtime.check_process()
                if not self._pending:
                    start_thread("declare", self._run)
                self._pending.append(request)
            except (QueueBoxError, RuntimeError) as error:
                _warn(request, error)

    def close(self, *, wait: bool = True) -> None:
        """Ends the retries, and waits briefly for declarations unless the server is down."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
            if wait:
                self._changed.wait_for(lambda: self._failures or not self._pending, _CLOSE_TIMEOUT)

    def _run(self) -> None:
        while True:
            with self._changed:
                request = self._pending[0]
            answered = self._try(request)

            with self._changed:
                self._changed.notify_all()
                if answered:
                    self._failures = 0
                    self._pending.popleft()
                    if not self._pending:
                        return
                    continue

                self._failures += 1
                delay = backoff(self._failures, _MAX_BACKOFF)
                if self._changed.wait_for(lambda: self._closed, delay):
                    return

    def _try(self, request: DeclareQueueRequest) -> bool:
        """Reports whether the server has accepted or refused the declaration."""
        try:
            log_differences(request.queue, self._send(request))
        except QueueBoxError as error:
            if is_outage(error):
                return False
            _warn(request, error)
        return True

    def _send(self, request: DeclareQueueRequest) -> DeclareQueueResponse:
        global _can_fork_at
        transport = self._transport
        headers = transport.fetch_headers()
        with _channel_open, self._open() as channel:
            _channels.add(channel)
            try:
                declare = ProducerServiceStub(channel).DeclareQueue
                response: DeclareQueueResponse = declare(request, transport.timeout, headers)
                return response
            except grpc.RpcError as error:
                raise from_rpc(error) from None
            except ValueError as error:  # A fork has closed the channel.
                raise QueueBoxError(str(error), Code.CANCELLED) from None
            finally:
                _channels.remove(channel)
                _can_fork_at = monotonic() + _GRPC_SHUTDOWN_TIME

    def _open(self) -> grpc.Channel:
        # Reload a copy, because the transport must still notice that the TLS files have changed.
        endpoint = copy(self._transport.endpoint)
        endpoint.reload()
        return endpoint.open(USER_AGENT)


def log_differences(queue: str, response: DeclareQueueResponse) -> None:
    for d in response.differences:
        log.warning("queue %r has %s %s, not the declared %s", queue, d.field, d.stored, d.declared)


def _warn(request: DeclareQueueRequest, error: Exception) -> None:
    log.warning("cannot declare the settings of queue %r: %s", request.queue, error)


@atexit.register
def _close_all() -> None:
    for declarer in list(_declarers):
        declarer.close()


def _before_fork() -> None:
    while not _channel_open.acquire(timeout=_FORK_TIMEOUT):
        for channel in _channels.copy():
            channel.close()

    # After its last channel has closed, gRPC shuts down on its own threads, and does not report the
    # end. A fork during that can deadlock either process.
    sleep(max(_can_fork_at - monotonic(), 0))


def _after_fork_in_child() -> None:
    _channel_open.release()
    for declarer in _declarers:
        declarer._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork,
        after_in_parent=_channel_open.release,
        after_in_child=_after_fork_in_child,
    )

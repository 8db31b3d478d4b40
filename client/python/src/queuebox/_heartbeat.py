"""A Heartbeat stream that matches responses to requests."""

import asyncio
from collections.abc import Callable
from queue import SimpleQueue

import grpc

from ._codes import Code
from ._errors import QueueBoxError, from_rpc
from ._runtime import resolve, start_thread
from ._transport import Headers, Transport
from .v1.worker_service_pb2 import HeartbeatRequest, HeartbeatResponse, Revocation

_Answer = asyncio.Future[HeartbeatResponse | QueueBoxError]


class HeartbeatStream:
    def __init__(
        self,
        transport: Transport,
        headers: Headers,
        on_revocation: Callable[[Revocation], None],
        on_end: Callable[[], None],
    ) -> None:
        self.open = True
        self._post = transport.runtime.post
        self._on_revocation = on_revocation
        self._on_end = on_end
        self._sequence = 0
        self._waiting: dict[int, _Answer] = {}
        self._requests: SimpleQueue[HeartbeatRequest | None] = SimpleQueue()

        with transport.method("Heartbeat") as stub:
            self._call = stub(iter(self._requests.get, None), metadata=headers)
        start_thread("heartbeat", self._read)

    def ping(self, timeout: float) -> None:
        """Ends a stream that a proxy holds back. Unlike a renewal, a ping needs no database."""
        self._submit(HeartbeatRequest(), timeout)

    async def send(self, request: HeartbeatRequest, timeout: float) -> HeartbeatResponse:
        response = await self._submit(request, timeout)
        if isinstance(response, QueueBoxError):
            raise response
        return response

    def _submit(self, request: HeartbeatRequest, timeout: float) -> _Answer:
        self._sequence += 1
        request.sequence = self._sequence
        future = self._waiting[request.sequence] = asyncio.Future()
        self._requests.put(request)

        timer = future.get_loop().call_later(timeout, self._time_out, timeout)

        def forget(_: _Answer) -> None:
            timer.cancel()
            del self._waiting[request.sequence]

        future.add_done_callback(forget)
        return future

    def _time_out(self, timeout: float) -> None:
        self._end(QueueBoxError(f"no response within {timeout:.1f} s", Code.DEADLINE_EXCEEDED))
        self._call.cancel()

    def _read(self) -> None:
        error = QueueBoxError("the server closed the stream", Code.UNAVAILABLE)
        try:
            for response in self._call:
                self._post(self._receive, response)
        except grpc.RpcError as failure:
            error = from_rpc(failure)
        finally:
            self._requests.put(None)
            self._post(self._end, error)

    def _receive(self, response: HeartbeatResponse) -> None:
        for revocation in response.revocations:
            self._on_revocation(revocation)
        if future := self._waiting.get(response.sequence):
            resolve(future, response)
        if response.draining:
            self.open = False
            self._requests.put(None)

    def _end(self, error: QueueBoxError) -> None:
        self.open = False
        for future in self._waiting.values():
            resolve(future, error)
        self._on_end()

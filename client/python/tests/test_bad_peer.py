"""Responses that a QueueBox server never sends."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest

from queuebox import Client, QueueBoxError
from queuebox.v1.producer_service_pb2 import BatchEnqueueResponse
from queuebox.v1.worker_service_pb2 import BatchSettleResponse, ClaimResponse


@contextmanager
def peer(service, package="queuebox.v1", timeout=60, **methods):
    """Serves the given methods and yields a client."""
    handlers = {name: grpc.unary_unary_rpc_method_handler(f) for name, f in methods.items()}
    handler = grpc.method_handlers_generic_handler(f"{package}.{service}", handlers)
    server = grpc.server(ThreadPoolExecutor(), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with Client(f"127.0.0.1:{port}", timeout=timeout, generate_keys=False) as client:
            yield client
    finally:
        server.stop(None).wait()


def short_list(request, context):
    return BatchEnqueueResponse(responses=[{"message_id": "1"}]).SerializeToString()


def malformed_details(request, context):
    context.set_trailing_metadata([("grpc-status-details-bin", b"\xff")])
    context.abort(grpc.StatusCode.UNAVAILABLE, "overloaded")


@pytest.mark.parametrize(
    ("method", "respond"),
    [
        ("BatchEnqueue", short_list),
        ("Enqueue", malformed_details),
        pytest.param("Enqueue", lambda *_: b"", id="empty"),
    ],
)
def test_enqueue_reports_an_unknown_outcome(method, respond):
    with peer("ProducerService", **{method: respond}) as client:
        queue = client.queue("q")
        with pytest.raises(QueueBoxError) as caught:
            (queue.enqueue if method == "Enqueue" else queue.enqueue_batch)([1, 2])
    assert caught.value.outcome_unknown


def test_timeout_of_a_retry_does_not_hide_the_earlier_error():
    errors = [(grpc.StatusCode.UNAVAILABLE, "first error")]

    def check(request, context):
        context.abort(*errors.pop() if errors else (grpc.StatusCode.DEADLINE_EXCEEDED, "timeout"))

    with (
        peer("Health", "grpc.health.v1", timeout=3, Check=check) as client,
        pytest.raises(QueueBoxError, match="was not applied: first error"),
    ):
        client.queue("q").enqueue(1)


def test_claims_and_settlements_outlast_the_errors_of_a_proxy():
    def eventually(response):
        codes = ["UNIMPLEMENTED", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED"]

        def respond(request, context):
            if codes:
                context.abort(grpc.StatusCode[codes.pop()], "from a proxy")
            return response.SerializeToString()

        return respond

    claim = eventually(ClaimResponse(messages=[{"lease_remaining_ms": 600_000}]))
    settle = eventually(BatchSettleResponse(results=[{"outcome": "SETTLE_OUTCOME_COMPLETED"}]))
    with peer("WorkerService", Claim=claim, BatchSettle=settle) as client:
        [handle] = client.queue("q").claim()
        handle.complete()


def never_answer(action):
    def respond(request, context):
        ended = threading.Event()
        context.add_callback(ended.set)
        action()
        ended.wait()
        return b""

    return respond


def test_close_ends_a_blocking_call():
    respond = never_answer(lambda: client.close())
    with (
        peer("ProducerService", timeout=600, Enqueue=respond) as client,
        pytest.raises(QueueBoxError, match="the client is closed") as caught,
    ):
        client.queue("q").enqueue(1, idempotency_key="k")
    assert caught.value.outcome_unknown


def test_ctrl_c_ends_a_blocking_call():
    respond = never_answer(lambda: os.kill(os.getpid(), signal.SIGINT))
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with (
            peer("ProducerService", timeout=600, Enqueue=respond) as client,
            pytest.raises(KeyboardInterrupt),
        ):
            client.queue("q").enqueue(1)
    finally:
        signal.signal(signal.SIGINT, previous)

"""A minimal QueueBox worker built on the generated stubs. Copy it into your project.

It shows what a worker in any language must do:

* Send a claim_id with each Claim and reuse it on retry, so the server replays the leases (C14).
* Renew every third of the lease (K1). If a renewal fails, keep trying until the lease expires
  on the local monotonic clock (K2).
* Once a claim is lost, stop processing and do not settle it (K3).
* Stop renewing before settling (K4), and settle only once (K5). If the response is lost, retry
  with the same token, which is idempotent (S5).

Requires grpcio 1.51 or later and protobuf 3.21 or 4.x (python3-grpcio on Debian 12).
"""

import os
import sys
import threading
import time
import uuid

import grpc

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from queuebox.v1 import message_pb2, worker_service_pb2, worker_service_pb2_grpc  # noqa: E402

# Status codes that indicate a transient failure.
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class Reject(Exception):
    """Raised by a handler to dead-letter a message that a retry cannot fix."""

    def __init__(self, reason_code, text):
        super().__init__("%s: %s" % (reason_code, text))
        self.reason_code = reason_code


class ClaimLost(Exception):
    """The claim is no longer held: another worker has, or will have, the message."""


class Claim:
    """A claimed message. Its lease is renewed in a thread until it is settled or lost."""

    def __init__(self, worker, claimed):
        self.message = claimed.message
        self._worker = worker
        self._token = claimed.claim_token
        self._lease = worker.lease
        # Track expiry on the local monotonic clock, because the server's clock may differ.
        # Subtract a margin for the response's network latency.
        left = claimed.lease_remaining_ms / 1000.0
        self._deadline = time.monotonic() + left - min(left / 10, 1.0)
        self.lost = threading.Event()
        self._done = threading.Event()
        self._renewer = threading.Thread(target=self._renew_until_done, daemon=True)
        self._renewer.start()

    def check(self):
        """Raises ClaimLost once the claim is lost. Call it periodically in long handlers."""
        if self.lost.is_set() or time.monotonic() >= self._deadline:
            self.lost.set()
            raise ClaimLost("claim of %s" % self.message.message_id)

    def _renew_until_done(self):
        while not self._done.wait(min(self._lease / 3, self._deadline - time.monotonic())):
            left = self._deadline - time.monotonic()
            if left <= 0:
                self.lost.set()
                return
            sent = time.monotonic()
            try:
                response = self._worker.stub.BatchRenew(
                    worker_service_pb2.BatchRenewRequest(
                        queue=self.message.queue,
                        items=[
                            worker_service_pb2.RenewItem(
                                message_id=self.message.message_id, claim_token=self._token
                            )
                        ],
                    ),
                    timeout=min(left, self._lease / 3),
                )
            except grpc.RpcError:
                continue  # The claim may still be valid, so retry until the deadline.
            result = response.results[0]
            if result.HasField("error"):
                if result.error.reason in (
                    message_pb2.ERROR_REASON_CLAIM_LOST,
                    message_pb2.ERROR_REASON_CLAIM_SETTLED,
                    message_pb2.ERROR_REASON_MESSAGE_NOT_FOUND,
                ):
                    self.lost.set()
                    return
                continue
            # Measure from the send time, so the deadline is never later than the server's.
            # The queue's maximum attempt duration can make the lease shorter than requested (R8).
            self._deadline = sent + result.renewed.lease_remaining_ms / 1000.0

    def settle(self, **action):
        """Settles the claim. Pass one of complete=, retry=, dead_letter= or release=.

        Returns the SettleResult, or raises ClaimLost if the server rejects the settlement.
        Uses BatchSettle because it reports the error reason as a plain enum field."""
        self._done.set()
        self._renewer.join()
        (request,) = action.values()
        request.queue = self.message.queue
        request.message_id = self.message.message_id
        request.claim_token = self._token
        item = worker_service_pb2.SettleItem(**action)
        while True:
            self.check()
            try:
                response = self._worker.stub.BatchSettle(
                    worker_service_pb2.BatchSettleRequest(items=[item]), timeout=5
                )
            except grpc.RpcError as error:
                if error.code() not in RETRYABLE:
                    raise
                time.sleep(0.2)  # Retrying with the same token is safe.
                continue
            result = response.results[0]
            if not result.HasField("error"):
                return result
            reason = message_pb2.ErrorReason.Name(result.error.reason)
            if result.error.code == grpc.StatusCode.UNAVAILABLE.value[0]:
                time.sleep(0.2)
                continue
            raise ClaimLost("%s %s" % (reason, dict(result.error.metadata)))


class Worker:
    """Claims one message at a time and runs a handler on it."""

    def __init__(self, channel, queue, worker_id, lease=10.0, wait=5.0):
        self.stub = worker_service_pb2_grpc.WorkerServiceStub(channel)
        self.queue = queue
        self.worker_id = worker_id
        self.lease = lease
        self.wait = wait
        self._stopped = threading.Event()
        self._waiting = None

    def stop(self):
        """Makes run() return after the current message. Safe to call from a signal handler."""
        self._stopped.set()
        waiting = self._waiting
        if waiting is not None:
            # If the server already claimed messages for this call, it requeues them (C15).
            waiting.cancel()

    def run(self, handler, settled):
        """Runs handler(claim) for every message until stop().

        A handler that returns completes the message; Reject dead-letters it; any other
        exception retries it after the queue's backoff. settled(claim, outcome, error) is then
        called with "completed", "retry", "dead-letter" or "lost"."""
        while not self._stopped.is_set():
            for claim in self._claim():
                self._handle(claim, handler, settled)

    def _claim(self):
        request = worker_service_pb2.ClaimRequest(
            queue=self.queue,
            worker_id=self.worker_id,
            claim_id=str(uuid.uuid4()),
            max_messages=1,
            lease_ms=int(self.lease * 1000),
            wait_ms=int(self.wait * 1000),
        )
        while not self._stopped.is_set():
            self._waiting = self.stub.Claim.future(request, timeout=self.wait + 5)
            if self._stopped.is_set():  # stop() may have run before _waiting was set.
                self._waiting.cancel()
            try:
                response = self._waiting.result()
            except grpc.FutureCancelledError:
                return []
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.CANCELLED:
                    return []
                if error.code() not in RETRYABLE:
                    raise
                self._stopped.wait(0.2)
                continue  # With the same claim_id, the server resends any messages it claimed.
            finally:
                self._waiting = None
            return [Claim(self, claimed) for claimed in response.messages]
        return []

    def _handle(self, claim, handler, settled):
        try:
            try:
                handler(claim)
            except ClaimLost:
                raise
            except Reject as error:
                claim.settle(
                    dead_letter=worker_service_pb2.DeadLetterRequest(
                        reason_code=error.reason_code, error=str(error)
                    )
                )
                settled(claim, "dead-letter", error)
            except Exception as error:  # noqa: BLE001: any other handler error is retried
                claim.settle(retry=worker_service_pb2.RetryRequest(error=str(error)))
                settled(claim, "retry", error)
            else:
                claim.settle(complete=worker_service_pb2.CompleteRequest())
                settled(claim, "completed", None)
        except ClaimLost as error:
            settled(claim, "lost", error)

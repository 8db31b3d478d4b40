"""A minimal QueueBox worker that uses a Work stream (docs/reference/work-stream.md).

One thread sends queued requests, the main thread reads responses, and a pool runs the handlers.
All active leases are renewed in one frame every third of the lease. A production worker must
also stop a handler whose lease expires; see queuebox_worker.py and docs/guides/write-a-client.md.

Requires grpcio and protobuf (Debian: python3-grpcio python3-protobuf). Stop it with Ctrl-C.

    python3 work_stream.py 127.0.0.1:7420 my-queue
"""

import concurrent.futures
import os
import queue
import signal
import sys
import threading

import grpc

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from queuebox.v1 import worker_service_pb2 as pb, worker_service_pb2_grpc  # noqa: E402

LEASE_MS = 30_000


class Stream:
    """One Work stream. work() returns when the stream closes, or raises RpcError."""

    def __init__(self, channel, name, handler, slots=8, worker_id="python"):
        self._stub = worker_service_pb2_grpc.WorkerServiceStub(channel)
        self._handler, self._slots = handler, slots
        self._requests = queue.SimpleQueue()  # put() is reentrant, so a signal handler can call it
        self._lock = threading.Lock()
        self._sequence = 0
        self._running = {}  # token -> message id
        self._unsettled = {}  # sequence -> unacknowledged settlement
        start = pb.WorkStart(queue=name, worker_id=worker_id, lease_ms=LEASE_MS)
        # Request one message per handler. Without a sequence number, the frame gets no response.
        self._requests.put(pb.WorkRequest(start=start, credit=slots))

    def work(self):
        stopped = threading.Event()
        threading.Thread(target=self._renew, args=(stopped,), daemon=True).start()
        try:
            with concurrent.futures.ThreadPoolExecutor(self._slots) as pool:
                # Queuing None ends the iterator, which half-closes the stream.
                for frame in self._stub.Work(iter(self._requests.get, None)):
                    for claimed in frame.deliveries:
                        with self._lock:
                            self._running[claimed.claim_token] = claimed.message.message_id
                        pool.submit(self._handle, claimed)
                    for result in frame.settle_results:
                        if result.HasField("error"):
                            print("not settled:", result.error.message, flush=True)
                    with self._lock:
                        self._unsettled.pop(frame.sequence, None)
                    for r in frame.revocations:
                        print("stop working on", r.message_id, flush=True)
                    if frame.draining:
                        # The server is draining. The caller must resend unacknowledged()
                        # on a new stream or with unary RPCs.
                        self.stop()
        finally:
            stopped.set()

    def stop(self):
        """Half-closes the stream. The server still responds to frames already sent."""
        self._requests.put(None)

    def unacknowledged(self):
        """Returns the settlements that got no response. Resending them is safe (S5)."""
        with self._lock:
            return list(self._unsettled.values())

    def _send(self, **frame):
        with self._lock:
            self._sequence += 1
            for item in frame.get("settlements", ()):
                self._unsettled[self._sequence] = item
            self._requests.put(pb.WorkRequest(sequence=self._sequence, **frame))

    def _handle(self, claimed):
        # The queue name is omitted because it defaults to the queue of the stream.
        claim = dict(message_id=claimed.message.message_id, claim_token=claimed.claim_token)
        try:
            item = pb.SettleItem(complete=pb.CompleteRequest(result=self._handler(claimed.message) or b"", **claim))
        except Exception as e:  # retry after the queue's backoff
            item = pb.SettleItem(retry=pb.RetryRequest(error=repr(e), **claim))
        with self._lock:
            self._running.pop(claimed.claim_token)
        # The server sends only as many messages as requested (credit), so request another.
        self._send(settlements=[item], credit=1)

    def _renew(self, stopped):
        while not stopped.wait(LEASE_MS / 3000):
            with self._lock:
                items = [pb.RenewItem(message_id=i, claim_token=t) for t, i in self._running.items()]
            if items:
                self._send(renewals=items)


def main():
    target, name = sys.argv[1:3]
    limit = int(sys.argv[3]) if len(sys.argv) > 3 else None
    done = []

    def handler(message):
        print("processing", message.payload.decode(), "attempt", message.attempt, flush=True)
        done.append(message.message_id)
        if len(done) == limit:
            threading.Timer(0.5, stream.stop).start()

    stream = Stream(grpc.insecure_channel(target), name, handler)
    signal.signal(signal.SIGINT, lambda *_: stream.stop())
    stream.work()
    print("unacknowledged settlements:", len(stream.unacknowledged()), flush=True)


if __name__ == "__main__":
    main()

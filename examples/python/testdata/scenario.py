"""Runs one scenario for worker_test.go with a single worker and message."""

import os
import sys
import time

import grpc

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from queuebox_worker import Reject, Worker  # noqa: E402


class ResponseLost(grpc.RpcError):
    """Simulates a connection failure before the response arrives."""

    def code(self):
        return grpc.StatusCode.UNAVAILABLE


class Lossy:
    """Wraps a stub and drops the first response from each method."""

    def __init__(self, stub):
        self._stub = stub
        self._lost = set()

    def _lose_first(self, name, response):
        if name not in self._lost:
            self._lost.add(name)
            print("response lost", name, flush=True)
            raise ResponseLost()
        return response

    def BatchRenew(self, request, timeout):
        return self._lose_first("BatchRenew", self._stub.BatchRenew(request, timeout=timeout))

    def BatchSettle(self, request, timeout):
        return self._lose_first("BatchSettle", self._stub.BatchSettle(request, timeout=timeout))

    @property
    def Claim(self):
        outer = self

        class Method:
            def future(self, request, timeout):
                call = outer._stub.Claim.future(request, timeout=timeout)

                class Call:
                    def result(self):
                        return outer._lose_first("Claim", call.result())

                    def cancel(self):
                        return call.cancel()

                return Call()

        return Method()


def main(server, scenario):
    channel = grpc.insecure_channel(server)
    # Only "stopped" and "hung" should lose their claims. The others need a lease long enough
    # for a loaded machine.
    lease = 1.0 if scenario == "stopped" else 4.0
    if scenario == "hung":
        lease = 3600.0
    worker = Worker(channel, "python", "python-worker", lease=lease, wait=5.0)
    if scenario == "lossy":
        worker.stub = Lossy(worker.stub)

    def handle(claim):
        print("claimed, attempt", claim.message.attempt, flush=True)
        if scenario in ("slow", "lossy"):
            time.sleep(1.5 * lease)
        elif scenario == "stopped":
            sys.stdin.readline()
        elif scenario == "hung":
            claim.lost.wait()
        elif scenario == "reject":
            raise Reject("invalid", "unusable payload")
        elif scenario == "retry" and claim.message.attempt == 1:
            raise RuntimeError("not today")
        claim.check()

    def settled(claim, outcome, error):
        print(outcome, "attempt", claim.message.attempt, "" if error is None else error, flush=True)
        if outcome != "retry":
            worker.stop()

    worker.run(handle, settled)


main(*sys.argv[1:])

"""Prefetching (K20), as far as the conformance scenarios do not cover it."""

import pytest

from queuebox import QueueBoxError, Worker, _prefetch
from queuebox._prefetch import Prefetch


class Suspects:
    present = False

    def occupied(self):
        return self.present


def test_allowance_follows_the_recent_returns(monkeypatch):
    now, suspects = [0.0], Suspects()
    monkeypatch.setattr(_prefetch, "monotonic", lambda: now[0])
    prefetch = Prefetch(2, 10, suspects)
    assert prefetch.room(held=0, settling=0) == (2, False)

    for _ in range(100):
        prefetch.record_return()
    assert prefetch.room(held=1, settling=0) == (11, True)
    assert prefetch.room(held=7, settling=12) == (5, True)
    assert prefetch.room(held=8, settling=0) == (0, False)
    assert prefetch.room(held=0, settling=24) == (0, False)

    suspects.present = True
    assert prefetch.room(held=1, settling=0) == (1, False)
    suspects.present = False
    now[0] += 0.25
    assert prefetch.room(held=1, settling=0) == (1, False)


def test_negative_or_conflicting_prefetch_is_refused(client, queue):
    worker = Worker(client)
    with pytest.raises(QueueBoxError, match="prefetch"):
        worker.handler(queue, prefetch=-1)

    worker.handler(queue, prefetch=0)(print)
    with pytest.raises(QueueBoxError, match="prefetch"):
        worker.handler(queue.task("task"), prefetch=1)(print)


def test_no_waiting_job_starts_after_a_handler_stops_the_worker(client, queue):
    worker, started = Worker(client), []

    @worker.handler(queue, prefetch=50)
    def handle(job):
        started.append(job.data)
        if len(started) == 100:
            worker.stop()

    queue.enqueue_batch(list(range(200)))
    worker.run()
    assert len(started) == 100
    assert [handle.attempt for handle in queue.claim(max_messages=200)] == [1] * 100

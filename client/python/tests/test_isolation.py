"""The limit on suspects (K19). The conformance scenarios cover its use in a worker."""

import pytest

from queuebox import Cause, _isolation
from queuebox._claim import Claim
from queuebox._isolation import Isolation
from queuebox.v1.message_pb2 import Message
from queuebox.v1.worker_service_pb2 import ClaimedMessage


@pytest.fixture
def clock(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(_isolation, "monotonic", lambda: now[0])
    return now


def suspect(attempt=3, max_attempts=5):
    message = Message(attempt=attempt, max_attempts=max_attempts)
    return Claim("q", ClaimedMessage(message=message), 0, 0)


def fill(isolation):
    """Admits suspects until one is refused."""
    admitted = []
    while not isolation.admit(claim := suspect()):
        admitted.append(claim)
    return admitted


def test_limit_grows_with_returns_until_a_quiet_minute(clock, caplog):
    isolation = Isolation()

    def run(returned):
        caplog.clear()
        admitted = fill(isolation)
        for claim in admitted:
            isolation.warn(claim)
            isolation.leave(claim, returned=returned)
        return len(admitted), len(caplog.records)

    assert [run(False) for _ in range(8)] == [(1, 1)] * 8
    assert [run(True) for _ in range(8)] == [(1, 1)] * 8
    assert [run(False), run(False)] == [(2, 1), (2, 0)]
    clock[0] += 59
    assert run(False) == (2, 1)
    clock[0] += 60
    assert run(False) == (1, 1)


@pytest.mark.parametrize(("age", "spread_ms"), [(0, 5000), (20, 20_000), (240, 60_000)])
def test_delay_follows_the_oldest_suspect(clock, age, spread_ms):
    isolation = Isolation()
    fill(isolation)
    clock[0] += age

    delays = [isolation.admit(suspect()) for _ in range(1000)]
    assert 1000 <= min(delays) < 1000 + spread_ms / 10
    assert spread_ms * 0.9 < max(delays) <= spread_ms


def test_signal_or_five_minutes_free_a_place(clock):
    isolation = Isolation()
    [first] = fill(isolation)
    first.cancellation._signal(Cause.TIMEOUT)
    assert len(fill(isolation)) == 1

    clock[0] += 299
    assert not fill(isolation)
    clock[0] += 1
    assert len(fill(isolation)) == 1


@pytest.mark.parametrize(
    ("attempt", "max_attempts", "keeps"),
    [
        (3, 4, False),
        (3, 0, False),
        (3, 3, True),
        (4, 4, True),
        (4, 5, True),
        (20, 20, True),
        (4, 0, True),
    ],
)
def test_long_suspect_keeps_its_place_after_the_third_attempt_and_on_its_last(
    clock, attempt, max_attempts, keeps
):
    isolation = Isolation()
    isolation.admit(running := suspect(attempt, max_attempts))

    clock[0] += 24 * 3600
    assert isolation.occupied() == keeps
    admitted = fill(isolation)
    assert len(admitted) == (0 if keeps else 1)

    for claim in (running, *admitted):
        claim.cancellation._signal(Cause.TIMEOUT)
    assert len(fill(isolation)) == 1

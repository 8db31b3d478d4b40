"""Listing and repair (K22), as far as the conformance scenarios cannot show them."""

import pytest

from queuebox import Client, MessageStatus, QueueBoxError
from queuebox.testing import record_enqueues, run_handler
from queuebox.v1.message_pb2 import Message

offline = Client("127.0.0.1:1").queue("offline")


@pytest.mark.parametrize("method", ["list_messages", "redrive", "purge"])
@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((name, None) for name in ("ids", "statuses", "ordering_key", "group_key", "attributes")),
        *(("ids", value) for value in ("", "12", b"", {}, [None], [12])),
        *(("statuses", value) for value in ("DEAD", ["dead"], [""], ["UNSPECIFIED"], [8])),
        ("attributes", {"city": None}),
        ("groupkey", "acme"),
        ("all", "false"),
        ("all", None),
    ],
)
def test_invalid_selection_is_refused(method, name, value):
    with record_enqueues(offline._client), pytest.raises(QueueBoxError) as caught:
        getattr(offline, method)(**{"ids": ["1"], name: value})
    assert (caught.value.code, caught.value.field) == ("INVALID_ARGUMENT", name)


def test_task_without_a_name_is_not_the_queue():
    for name in ("", None):
        with record_enqueues(offline._client), pytest.raises(QueueBoxError) as caught:
            offline.task(name).purge(statuses=["DEAD"], all=True)
        assert caught.value.field == "task"


def test_conditions_can_be_any_iterable(queue):
    sent = queue.enqueue(1)
    assert queue.purge(ids=iter([]), statuses=["READY"]) == 0
    page = queue.list_messages(ids=iter([sent.id]), statuses={MessageStatus.READY}, page_token=None)
    assert [(m.id, m.status) for m in page.messages] == [(sent.id, MessageStatus.READY)]


def test_data_needs_include_data(client, queue):
    raw = client.queue(queue.name, bytes)
    raw.enqueue(b"")
    assert raw.list_messages(include_data=True).messages[0].data == b""
    with pytest.raises(QueueBoxError, match="include_data"):
        _ = raw.list_messages().messages[0].data


def test_invalid_listed_payload_is_an_ordinary_error_of_the_handler(client, queue):
    queue.enqueue("secret")
    [listed] = client.queue(queue.name, int).list_messages(include_data=True).messages
    run = run_handler(offline, lambda _: listed.data, 0)
    assert (run.outcome, run.reason_code) == ("retry", "") and "cannot be decoded" in run.error
    assert "secret" not in repr(listed)


def test_status_of_a_newer_server_is_unspecified():
    assert offline._messages._listed(Message(status=99), False).status is MessageStatus.UNSPECIFIED


@pytest.mark.parametrize("method", ["list_messages", "redrive", "purge"])
def test_recording_client_refuses_the_call(client, queue, method):
    with record_enqueues(client), pytest.raises(QueueBoxError, match="cannot reach a server"):
        getattr(queue, method)(ids=["1"])

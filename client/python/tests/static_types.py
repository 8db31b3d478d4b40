"""Checked by mypy, never run. In strict mode, an ignore comment that hides no error is an error."""

from typing import Any

from typing_extensions import assert_type

from queuebox import AsyncClient, Client, Job, NewMessage, Queue, Worker

client = Client()
worker = Worker(client)
words = client.queue("words", str, result=int)

assert_type(client.queue("any"), Queue[Any, Any])
assert_type(client.queue("lists", list[int]), Queue[list[int], Any])
assert_type(words.enqueue("a").result(), int)
assert_type(words.claim()[0].data, str)
words.enqueue_batch(["a", NewMessage("b", delay=1)])
assert_type(words.list_messages(statuses=["DEAD"]).messages[0].data, str)
words.purge(ids=["1"], group_key=None)  # type: ignore[arg-type]
words.enqueue(1)  # type: ignore[arg-type]
words.enqueue("a", dealy=1)  # type: ignore[call-arg]


@worker.handler(words)
def blocking(job: Job[str]) -> int:
    return len(job.data)


@worker.handler(words)
async def asynchronous(job: Job[str]) -> int:
    sent = await AsyncClient().queue("words", str, result=int).enqueue(job.data)
    return await sent.result()


@worker.handler(words)  # type: ignore[arg-type]
def wrong_payload(job: Job[int]) -> int:
    return job.data


@worker.handler(words)  # type: ignore[arg-type]
def wrong_result(job: Job[str]) -> str:
    return job.data

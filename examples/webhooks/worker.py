#!/usr/bin/env python3
"""Processes webhook deliveries, as the Go program in worker/ does. See README.md."""

import argparse
import collections
import json
import logging
import urllib.request

from queuebox import Client, Job, Reject, Worker


def repository_of(job: Job[bytes]) -> str:
    """Returns the name of a delivery's repository, or raises Reject with a code."""
    if job.content_type.split(";")[0].strip() != "application/json":
        raise Reject("unsupported_content_type", f"content type {job.content_type!r}")
    try:
        payload = json.loads(job.data)
    except ValueError as error:
        raise Reject("malformed_json", error) from error
    if not isinstance(payload, dict):
        raise Reject("wrong_type", "the body is not an object")
    match payload.get("repository"):
        case {"full_name": str(name)} if name:
            return name
        case {"full_name": name} if name not in ("", None):
            raise Reject("wrong_type", "field repository.full_name is not a string")
        case None | {}:
            raise Reject("missing_repository", "required field repository.full_name is missing")
    raise Reject("wrong_type", "field repository is not an object")


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--server")
    parser.add_argument("--queue", default="webhooks")
    parser.add_argument("--worker-id", default="python-worker")
    parser.add_argument("--downstream", required=True)
    parser.add_argument("--counts", help="file to write completion counts to on exit")
    options = parser.parse_args()
    # The handler prints one line for each failure, so omit the worker's tracebacks.
    logging.getLogger("queuebox").addFilter(lambda record: not record.exc_info)

    client = Client(options.server, worker_id=options.worker_id)
    worker = Worker(client)
    completed: collections.Counter[str] = collections.Counter()

    @worker.handler(client.queue(options.queue, bytes))
    def deliver(job: Job[bytes]) -> None:
        event = job.attributes["x-github-event"]
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Delivery": job.idempotency_key,
            "X-GitHub-Event": event,
        }

        try:
            name = f"{event} {repository_of(job)}"
            request = urllib.request.Request(options.downstream, job.data, headers)
            urllib.request.urlopen(request, timeout=30).close()
        except Exception as error:
            print(f"failed {event}, attempt {job.attempt}: {error}", flush=True)
            raise

        completed[name] += 1
        print(f"completed {job.id}, {name}, attempt {job.attempt}", flush=True)

    print("ready", flush=True)
    worker.run()

    if options.counts:
        with open(options.counts, "w", encoding="utf-8") as file:
            json.dump(completed, file)


if __name__ == "__main__":
    main()

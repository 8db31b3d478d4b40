"""Stored schedules. Every coroutine runs on the client thread."""

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, get_args

from ._arguments import Duration, milliseconds, new_key, text
from ._codes import ErrorReason
from ._errors import QueueBoxError, enum_name, invalid
from ._transport import Transport
from .v1 import admin_service_pb2 as pb

Overlap = Literal["allow", "wait", "skip"]


@dataclass(frozen=True)
class Schedule:
    """A schedule, without its payload. `Queue.put_schedule` describes its definition."""

    name: str
    cron: str
    time_zone: str
    every: timedelta | None
    attributes: dict[str, str]
    group_key: str
    catch_up: timedelta | None
    all_missed: bool
    overlap: str
    next_run_time: datetime | None
    """The time of the next tick, or None while the schedule is paused or suspended."""
    paused: bool
    read_only: bool
    """True if the server's configuration file defines the schedule."""
    last_error: str
    """Why the schedule is suspended or its latest tick could not be enqueued, if so."""
    owner: str
    """The principal that last stored the schedule, if any."""
    suspended: bool
    """True if the schedule does not run because its owner has lost the producer role."""


def timing(
    queue: str, name: str, cron: str | None, every: Duration | None, time_zone: str | None
) -> pb.Schedule:
    return pb.Schedule(
        queue=queue,
        name=text("name", name),
        cron=text("cron", cron or ""),
        time_zone=text("time_zone", time_zone or ""),
        every_ms=0 if every is None else milliseconds("every", every),
    )


def set_policy(s: pb.Schedule, catch_up: Duration | None, all_missed: bool, overlap: str) -> None:
    if overlap not in get_args(Overlap):
        raise invalid("overlap", f"must be one of {', '.join(get_args(Overlap))}, not {overlap!r}")
    s.overlap = getattr(pb, f"SCHEDULE_OVERLAP_{overlap.upper()}")
    s.missed = pb.SCHEDULE_MISSED_ALL if all_missed else pb.SCHEDULE_MISSED_LATEST
    s.catch_up_ms = 0 if catch_up is None else milliseconds("catch_up", catch_up)


def _convert(s: pb.Schedule) -> Schedule:
    return Schedule(
        s.name,
        s.cron,
        s.time_zone,
        timedelta(milliseconds=s.every_ms) or None,
        dict(s.attributes),
        s.group_key,
        timedelta(milliseconds=s.catch_up_ms) or None,
        s.missed == pb.SCHEDULE_MISSED_ALL,
        enum_name(pb.ScheduleOverlap, s.overlap, "SCHEDULE_OVERLAP_").lower() or "allow",
        s.next_run_time.ToDatetime(timezone.utc) if s.HasField("next_run_time") else None,
        s.paused,
        s.read_only,
        s.last_error,
        s.owner,
        s.suspended,
    )


@dataclass
class Schedules:
    """The schedules of one queue."""

    transport: Transport
    queue: str

    async def _call(self, method: str, name: str, **fields: str) -> Any:
        kind = getattr(pb, f"{method}Request")
        request = kind(queue=self.queue, name=text("name", name), **fields)
        return await self.transport.call(method, request)

    async def put(self, schedule: pb.Schedule) -> Schedule:
        request = pb.PutScheduleRequest(schedule=schedule)
        return _convert((await self.transport.call("PutSchedule", request)).schedule)

    async def get(self, name: str) -> Schedule:
        return _convert((await self._call("GetSchedule", name)).schedule)

    async def pause(self, name: str) -> Schedule:
        return _convert((await self._call("PauseSchedule", name)).schedule)

    async def resume(self, name: str) -> Schedule:
        return _convert((await self._call("ResumeSchedule", name)).schedule)

    async def run(self, name: str) -> str:
        response = await self._call("RunSchedule", name, idempotency_key=new_key("auto-"))
        return str(response.message_id)

    async def delete(self, name: str) -> None:
        try:
            await self._call("DeleteSchedule", name)
        except QueueBoxError as error:
            if error.reason is not ErrorReason.SCHEDULE_NOT_FOUND:
                raise

    async def all(self) -> list[Schedule]:
        request = pb.ListSchedulesRequest(queue=self.queue)
        schedules: list[Schedule] = []
        while True:
            response = await self.transport.call("ListSchedules", request)
            schedules += map(_convert, response.schedules)
            if not response.next_page_token:
                return schedules
            request.page_token = response.next_page_token

    async def preview(self, schedule: pb.Schedule, count: int) -> list[datetime]:
        request = pb.PreviewScheduleRequest(schedule=schedule, count=count)
        response = await self.transport.call("PreviewSchedule", request)
        return [time.ToDatetime(timezone.utc) for time in response.run_times]

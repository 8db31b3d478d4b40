"""The calls that an application makes at startup, in a test without a server."""

from collections.abc import Awaitable, Callable
from typing import Any

from .v1.admin_service_pb2 import DeleteScheduleResponse, PutScheduleResponse
from .v1.producer_service_pb2 import DeclareQueueResponse


def accepting_setup(call: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
    """Wraps `Transport.call`, so that these calls succeed without being sent."""

    async def accept(name: str, request: Any, **options: bool) -> Any:
        if name == "DeclareQueue":
            return DeclareQueueResponse(applied=True)
        if name == "PutSchedule":
            return PutScheduleResponse(schedule=request.schedule)
        if name == "DeleteSchedule":
            return DeleteScheduleResponse()
        return await call(name, request, **options)

    return accept

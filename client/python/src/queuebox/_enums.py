"""Enums whose members are also strings, for logs and JSON. The protocol's are in _codes.py."""

from enum import Enum
from typing import Any

from typing_extensions import Self


class StrEnum(str, Enum):
    __str__ = str.__str__


class OpenEnum(StrEnum):
    """An enum that keeps the values that only a newer server knows."""

    @classmethod
    def _missing_(cls, value: object) -> Self:
        member = str.__new__(cls, value)
        member._name_ = member._value_ = str(value)
        return member

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return type(self), (self.value,)


class Action(StrEnum):
    """A way to settle a message."""

    COMPLETE = "complete"
    RETRY = "retry"
    DEAD_LETTER = "dead_letter"
    RELEASE = "release"

"""The responses about stored secrets."""

from typing import Literal, TypedDict

from ringraft.responses.parts import Time


class Secret(TypedDict):
    name: str
    set_at: Time | None
    by: str
    pools: list[str]
    """The pools that allow it."""
    workers: list[str]
    """The running workers outside pools that allow it, and may get it."""


class SecretChanged(TypedDict):
    status: Literal["added", "replaced", "removed"]
    name: str
    warnings: list[str]


class SecretValues(TypedDict):
    values: dict[str, str]

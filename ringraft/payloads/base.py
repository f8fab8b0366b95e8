"""The base of all payloads."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

import msgspec


class Payload(msgspec.Struct, frozen=True):
    """The known fields of a config or a result.

    Decoding checks no value. A config's types hold once the schema of its work type has accepted it. A result comes
    from a user's program, so each of its fields is an ``object``, which the reader must check.
    """

    @classmethod
    def of(cls, payload: object) -> Self:
        """Decode a map. A field that is absent or null has its default, and so have all if this is no map."""
        if not isinstance(payload, Mapping):
            return cls()
        return cls(**{name: value for name in cls.__struct_fields__ if (value := payload.get(name)) is not None})

"""Builds whole responses for a fake node from the few fields that a test is about."""

from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict


def whole(shape, **fields):
    """Return a response of the type ``shape``. Its other required fields are null, empty or zero."""
    hints = get_type_hints(shape)
    return {name: _blank(hint) for name, hint in hints.items() if name in shape.__required_keys__} | fields


def _blank(hint):
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return None if NoneType in arguments else _blank(arguments[0])
    if hint is Any:
        return None
    if origin is Literal:
        return arguments[0]
    return whole(hint) if is_typeddict(hint) else (origin or hint)()

"""The methods of the Python client, from its public classes."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator

from docs.tables.render import table
from ringraft import client

Methods = dict[str, Callable[..., object]]
INTRODUCTION = "\n`help()` on a class gives each method's arguments, and so does the built site."


def _classes() -> Iterator[tuple[type, Methods]]:
    for name in client.__all__:
        if inspect.isclass(found := getattr(client, name)):
            members = inspect.getmembers(found, inspect.isfunction)
            if methods := {method: function for method, function in members if not method.startswith("_")}:
                yield found, methods


def signatures() -> Iterator[str]:
    """The site's page, with each method's arguments and docstring."""
    yield "# The client's methods in full"
    for found, methods in _classes():
        yield f"\n## {found.__name__}\n\n```text"
        yield _entry(found.__name__, found)
        yield from (_entry(name, function) for name, function in methods.items())
        yield "```"


def _entry(name: str, function: Callable[..., object]) -> str:
    typed = inspect.signature(function).parameters.values()
    plain = inspect.Signature([one.replace(annotation=one.empty) for one in typed if one.name != "self"])
    arguments = re.sub(r"<function .*? at 0x\w+>", "…", str(plain))
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    lines = (inspect.getdoc(function) or "").replace("``", "`").splitlines()
    return "\n    ".join([f"{'async ' if is_async else ''}{name}{arguments}", *lines]) + "\n"


_ROWS = ((f"`{found.__name__}`", ", ".join(f"`{name}`" for name in methods)) for found, methods in _classes())
TABLES = [INTRODUCTION, table("Methods", ("Class", "Methods"), _ROWS)]

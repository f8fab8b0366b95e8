"""Plants a bug by patching the source of a product function, temporarily and in this process only.

A mutant names a function and a text replacement, so it reads like a patch. If the product's text changes, planting
raises ``MutantOutdated``. Only the function's code object is swapped, so every reference to it has the bug.
"""

from __future__ import annotations

import importlib
import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import CodeType, FunctionType
from typing import Any


class MutantOutdated(Exception):
    """The mutant does not match the product's current source."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Replaces the only occurrence of ``old`` in the function at ``where`` (``package.module:Class.method``)."""

    where: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """One planted bug."""

    name: str
    description: str
    """A one-sentence description of the bug."""
    breaks: str
    """The guarantee that the bug violates."""
    edits: tuple[Edit, ...]

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Plant the bug for the duration of the block. Raises MutantOutdated if an edit does not match the source."""
        texts: dict[FunctionType, str] = {}
        for edit in self.edits:
            function = function_of(edit)
            texts[function] = _edited(edit, texts.get(function) or _source(function))
        originals = {function: function.__code__ for function in texts}
        codes = {function: _compiled(function, text) for function, text in texts.items()}
        try:
            for function, code in codes.items():
                function.__code__ = code
            yield
        finally:
            for function, code in originals.items():
                function.__code__ = code


def function_of(edit: Edit) -> FunctionType:
    """The function that ``edit`` targets, without its decorators."""
    module, _, path = edit.where.partition(":")
    found: Any = importlib.import_module(module)
    for name in path.split("."):
        try:
            found = inspect.getattr_static(found, name)
        except AttributeError as fault:
            raise MutantOutdated(f"there is no {edit.where}: update the mutant") from fault
    if isinstance(found, property):
        found = found.fget
    if isinstance(found, classmethod | staticmethod):
        found = found.__func__
    found = inspect.unwrap(found)
    assert isinstance(found, FunctionType), f"{edit.where} is not a function"
    return found


def _source(function: FunctionType) -> str:
    return textwrap.dedent(inspect.getsource(function))


def _edited(edit: Edit, source: str) -> str:
    count = source.count(edit.old)
    if count != 1:
        raise MutantOutdated(f"{edit.where} contains {edit.old!r} {count} times, not once: update the mutant")
    return source.replace(edit.old, edit.new)


def _compiled(function: FunctionType, source: str) -> CodeType:
    # Skip the decorators. They already wrap the function whose code is swapped.
    lines = source.splitlines()
    first = next(number for number, line in enumerate(lines) if line.startswith(("def ", "async def ")))
    free = function.__code__.co_freevars
    body = textwrap.indent("\n".join(lines[first:]), "    ")
    factory = f"def factory({', '.join(free)}):\n{body}\n    return {function.__name__}"
    namespace: dict[str, Any] = {}
    exec(compile(factory, f"<{function.__qualname__}, mutated>", "exec"), function.__globals__, namespace)
    code: CodeType = namespace["factory"](*[None] * len(free)).__code__
    if code.co_freevars != free:
        raise MutantOutdated(f"{function.__qualname__} closes over {code.co_freevars} after the edit, not {free}")
    return code

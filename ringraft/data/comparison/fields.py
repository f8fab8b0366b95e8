"""Finds the parameters and the reported numbers of one item. Nested values get dotted names."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from ringraft.base import values
from ringraft.base.dotted import NAME_CHARS_MAX, flat
from ringraft.items import run_config
from ringraft.payloads.job import JobConfig

Cell = bool | int | float | str | None

NOT_FINITE: Final = {
    "nan": "NaN", "-nan": "NaN", "inf": "Infinity", "+inf": "Infinity", "infinity": "Infinity",
    "-inf": "-Infinity", "-infinity": "-Infinity",
}  # fmt: skip
"""The API's spelling of each number that is not finite, by the ways in which programs print it."""
TEXT_CHARS_MAX: Final = 500
OPTION: Final = re.compile(r"--?([A-Za-z][\w.-]*)(?:=(.*))?", re.DOTALL)
ASSIGNMENT: Final = re.compile(r"\+{0,2}([A-Za-z_][\w./-]*)=(.*)", re.DOTALL)
"""``lr=0.1``, or Hydra's ``+optimizer.lr=0.1``."""


def config_parameters(config: Mapping[Any, Any]) -> dict[str, Cell]:
    """The values of a config. A list is one value, as JSON."""
    return {
        name: value if value is None or isinstance(value, int | float) else _text(value)
        for name, value in flat(config).items()
    }


def run_parameters(config: Mapping[str, Any]) -> dict[str, Cell]:
    """The parameters of a ``ringraft run`` item, as text: its row or index, its arguments and its environment."""
    job = JobConfig.of(config)
    own = dict(job.values) if "values" in config or job.index is None else {"index": str(job.index)}
    variables = {name: text for name, text in job.env.items() if not _is_template(text, own)}
    files = run_config.code_of(config)
    found = dict(own)
    for more in (_arguments(tuple(job.command), tuple(own)), variables, flat(files)):
        for name, text in more.items():
            found.setdefault(name, text)
    return {name[:NAME_CHARS_MAX]: _text(text) or None for name, text in found.items()}


@lru_cache(maxsize=16)
def _arguments(command: tuple[str, ...], placeholders: tuple[str, ...]) -> dict[str, str]:
    """Name a command's arguments: ``--lr 0.1``, ``--lr=0.1`` and ``lr=0.1`` are ``lr``; others are ``arg1`` and so on.

    An option without a value is ``true``. One whose value has a placeholder is left out, because that has a column.
    """
    texts: dict[str, str] = {}
    waiting, position = None, 0
    for word in command:
        if named := OPTION.fullmatch(word) or ASSIGNMENT.fullmatch(word):
            texts[named[1]] = "true" if named[2] is None else named[2]
            waiting = named[1] if named[2] is None else None
        elif waiting is not None:
            texts[waiting], waiting = word, None
        else:
            texts[f"arg{position}"] = word
            position += 1
    return {name: text for name, text in texts.items() if not _is_template(text, placeholders)}


def _is_template(text: str, names: Mapping[str, str] | tuple[str, ...]) -> bool:
    return any(name in names for name in run_config.placeholders(text))


def numbers(reported: Any) -> dict[str, Cell]:
    """The numbers and booleans in a result or a point of metrics. Text counts if it spells a number.

    A result that is a single number is named ``result``.
    """
    cells: dict[str, Cell] = {}
    for name, value in (flat(reported) if isinstance(reported, dict) else {"result": reported}).items():
        if isinstance(value, int | float):
            cells[name] = value
        elif isinstance(value, str) and len(value) <= TEXT_CHARS_MAX:
            if (number := NOT_FINITE.get(value.lower()) or values.number(value)) is not None:
                cells[name] = number
    return cells


def typed(text: str) -> Cell:
    """The number or boolean that an argument spells, or else the text."""
    if (number := values.number(text)) is not None:
        return number
    return {"true": True, "false": False}.get(text.lower(), text)


def _text(value: Any) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=repr)
    return text if len(text) <= TEXT_CHARS_MAX else text[: TEXT_CHARS_MAX - 1] + "…"

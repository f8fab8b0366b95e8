"""Reads a job's variables from ``--env`` and ``--env-file``. No message quotes a value, which may be a credential."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

import click

from ringraft.access.credentials import BOM
from ringraft.access.secret_text import assigned_value
from ringraft.base.as_typed import NotTextError, decode_text

FILE_BYTES_MAX: Final = 1 << 20
_LINE: Final = re.compile(r"(?:export\s+)?(?P<name>[A-Za-z_]\w*)\s*=(?P<rest>.*)")


def read_variables(words: Sequence[str], files: Sequence[Path], secret_names: Collection[str]) -> dict[str, str]:
    """A later file wins over an earlier one, and ``--env`` and ``--secret`` win over both. Raises UsageError."""
    variables = {name: value for path in files for name, value in _read_file(path, secret_names).items()}
    for word in words:
        name, equals, value = word.partition("=")
        variables[name] = value if equals else _own_value(name)
    return variables


def _own_value(name: str) -> str:
    from ringraft.config import inherited_environment

    if (value := inherited_environment(name).get(name)) is None:
        raise click.UsageError(f"--env {name}: this shell exports no such variable; export it, or write NAME=VALUE")
    return value


def _read_file(path: Path, skipped: Collection[str]) -> dict[str, str]:
    variables = {}
    for number, line in enumerate(_lines(path), 1):
        if not line or line.startswith("#"):
            continue
        where = f"--env-file {path}: line {number}"
        if (match := _LINE.fullmatch(line)) is None:
            raise click.UsageError(f"{where} is not NAME=VALUE; correct it, or start a comment with #")
        if match["name"] in skipped:
            continue
        if (value := assigned_value(match["rest"])) is None:
            raise click.UsageError(
                f"{where}: the value of {match['name']} has quotes, a backslash or a $, and nothing is expanded here; "
                "write the value itself on one line, between single quotes"
            )
        variables[match["name"]] = value
    return variables


def _lines(path: Path) -> list[str]:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise click.UsageError(f"--env-file {path} is larger than {FILE_BYTES_MAX} bytes; send data with --input")
        return [line.lstrip(BOM).strip() for line in re.split(r"\r\n?|\n", decode_text(data))]
    except OSError as error:
        raise click.UsageError(f"--env-file {path} cannot be read: {error.strerror}") from None
    except NotTextError as error:
        raise click.UsageError(f"--env-file {path} {error}") from None

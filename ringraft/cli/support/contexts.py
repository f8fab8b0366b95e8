"""Clusters by name: where each is and which credential to show it, in a file of the user's own."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import click
import yaml

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.settings.strict_yaml import parse_yaml

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class NamedCluster:
    """What ``--addr``, ``--token-file`` and ``--ca-file`` would say of a cluster."""

    addr: str
    token_file: str | None = None
    ca_file: str | None = None


@dataclass(frozen=True, slots=True)
class Contexts:
    """All that are known, and the one that counts where nothing else is said."""

    places: Mapping[str, NamedCluster] = field(default_factory=dict)
    current: str | None = None

    def named(self, name: str) -> NamedCluster:
        """Raises CommandFailed for a name that nobody added."""
        if name not in self.places:
            known = ", ".join(self.places) or "none yet"
            raise CommandFailed(ExitCode.USAGE, f"there is no context {name} (known: {known}); ringraft context add")
        return self.places[name]


def path() -> Path:
    """``~/.config/ringraft/contexts.yaml``."""
    return Path(click.get_app_dir("ringraft")) / "contexts.yaml"


def read() -> Contexts:
    """What the file says; nothing where there is none. Raises CommandFailed when it cannot be understood."""
    try:
        found = parse_yaml(path().read_bytes())
    except FileNotFoundError:
        return Contexts()
    except (OSError, ValueError) as error:
        raise _unread(str(error)) from None
    try:
        places = {str(name): NamedCluster(**place) for name, place in found["contexts"].items()}
        return Contexts(places, None if found.get("current") is None else str(found["current"]))
    except (AttributeError, KeyError, TypeError) as error:
        raise _unread(f"{type(error).__name__}: {error}") from None


def _unread(why: str) -> CommandFailed:
    return CommandFailed(ExitCode.USAGE, f"{path()} cannot be read ({why}); mend it or remove it")


def write(contexts: Contexts) -> None:
    """Replace the file in one step; it is the user's alone."""
    said: dict[str, Any] = {
        "current": contexts.current,
        "contexts": {
            name: {key: value for key, value in asdict(place).items() if value is not None}
            for name, place in contexts.places.items()
        },
    }
    file = path()
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    following = file.with_suffix(f".{os.getpid()}")
    with os.fdopen(os.open(following, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as text:
        yaml.safe_dump(said, text, sort_keys=False)
    following.replace(file)

"""The user's contexts file, which stores cluster addresses and credential paths by name."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


@dataclass(frozen=True, slots=True)
class NamedCluster:
    """One saved context: the values of ``--addr``, ``--token-file`` and ``--ca-file``."""

    addr: str
    token_file: str | None = None
    ca_file: str | None = None


@dataclass(frozen=True, slots=True)
class Contexts:
    """All saved contexts. ``current`` is used when a command names no cluster."""

    clusters: Mapping[str, NamedCluster] = field(default_factory=dict)
    current: str | None = None

    def named(self, name: str) -> NamedCluster:
        """Return the context with this name. Raises CommandFailed if there is none."""
        if name not in self.clusters:
            known = ", ".join(self.clusters) or "none yet"
            raise CommandFailed(ExitCode.USAGE, f"no context named {name} (known: {known}); see ringraft context add")
        return self.clusters[name]


def path() -> Path:
    """Return the path of the contexts file, usually ``~/.config/ringraft/contexts.yaml``."""
    return Path(click.get_app_dir("ringraft")) / "contexts.yaml"


def read() -> Contexts:
    """Read the contexts file. A missing file means no contexts. Raises CommandFailed if the file is invalid."""
    from ringraft.base.strict_yaml import parse_yaml

    try:
        document = parse_yaml(path().read_bytes())
    except FileNotFoundError:
        return Contexts()
    except (OSError, ValueError) as error:
        raise _unreadable(str(error)) from None
    try:
        clusters = {str(name): NamedCluster(**cluster) for name, cluster in document["contexts"].items()}
        return Contexts(clusters, None if document.get("current") is None else str(document["current"]))
    except (AttributeError, KeyError, TypeError) as error:
        raise _unreadable(f"{type(error).__name__}: {error}") from None


def _unreadable(why: str) -> CommandFailed:
    return CommandFailed(ExitCode.USAGE, f"{path()} cannot be read ({why}); fix or delete it")


def write(contexts: Contexts) -> None:
    """Replace the contexts file atomically, with mode 0600."""
    import yaml

    given: dict[str, Any] = {
        "current": contexts.current,
        "contexts": {
            name: {key: value for key, value in asdict(cluster).items() if value is not None}
            for name, cluster in contexts.clusters.items()
        },
    }
    file = path()
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    temporary = file.with_suffix(f".{os.getpid()}")
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as text:
        yaml.safe_dump(given, text, sort_keys=False)
    temporary.replace(file)

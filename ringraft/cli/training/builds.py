"""Agents as a command takes them: ``git:REF``, ``dir:PATH`` or any other, each with its ``,NAME=VALUE`` options."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import as_text, echo_err
from ringraft.cli.training.agents import short_agent
from ringraft.cli.work.model_names import expand_agents

if TYPE_CHECKING:
    from ringraft.base.bundle import Bundle
    from ringraft.cli.support.connect import Target

AGENT_FIELDS: Final = ("candidate", "opponents", "agents")
SOURCE: Final = re.compile(r"(git|dir):(.+?)(?:#([^#]+))?")
"""Its kind, its place and its signature."""
GENERATION: Final = re.compile(r".*@[0-9]+")
"""Such as ``git:big@4``, if a game has that name."""
HELP: Final = (
    "An agent may also be a build of an engine: git:REF of this checkout or dir:PATH, with #SIGNATURE if you know it. "
    "Options follow any agent, as in git:main,Hash=64."
)


def options_text(options: Mapping[str, Any]) -> str:
    """Return options as they follow an agent's name."""
    return ",".join(f"{name}={as_text(value)}" for name, value in options.items())


async def with_builds(target: Target, words: Sequence[str]) -> tuple[list[str], dict[str, Any]]:
    """Upload the sources in KEY=VALUE arguments. Return the arguments with names in their place, and the builds."""
    builds = _Builds(target)
    changed = []
    for word in words:
        field, _, value = word.partition("=")
        if field in AGENT_FIELDS and (agents := _agents_in(value)):
            names = [await builds.name_of(agent) for agent in agents]
            if field != "candidate" or names != agents:
                word = f"{field}={json.dumps(names[0] if field == 'candidate' else names)}"
        changed.append(word)
    return changed, builds.by_name


def _agents_in(value: str) -> list[str]:
    """Return the agents of a JSON list, or the one agent that other text is. Empty for a faulty list."""
    if not value.startswith(("[", '"')):
        return [value] if value else []
    try:
        parsed = json.loads(value)
    except ValueError:
        return []
    agents = parsed if isinstance(parsed, list) else [parsed]
    return agents if all(isinstance(agent, str) for agent in agents) else []


class _Builds:
    """The builds of one request."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._sources: dict[str, str] = {}
        self.by_name: dict[str, dict[str, Any]] = {}

    async def name_of(self, text: str) -> str:
        """Define the build that a text describes, and return its name. Any other agent is returned as it is."""
        agent, *options = text.split(",")
        source = None if GENERATION.fullmatch(agent) else SOURCE.fullmatch(agent)
        if source is None and not (options and all("=" in option for option in options)):
            return text
        build: dict[str, Any] = {"options": dict(parse_pairs(options))} if options else {}
        if source is None:
            build["agent"] = (await expand_agents(self._target.client, [agent]))[0]
            label = short_agent(agent)
        else:
            kind, place, signature = source.groups()
            build |= {
                "source": await self._upload(agent.partition("#")[0], kind, place),
                **({"signature": signature} if signature else {}),
            }
            label = place if kind == "git" else _directory_name(place)
        return self._define(".".join([label, *options]), build)

    def _define(self, label: str, build: dict[str, Any]) -> str:
        from ringraft.games.arguments import BUILD_NAME_CHARS_MAX

        stem = re.sub(r"[^A-Za-z0-9._]+", "-", label.replace("=", "")).strip("._-")[: BUILD_NAME_CHARS_MAX - 10]
        # A name of hexadecimal digits would be taken for the start of a model's hash.
        name = stem = f"build-{stem}".strip("-") if re.fullmatch(r"[0-9a-f]*", stem) else stem
        while self.by_name.setdefault(name, build) != build:
            name = f"{stem}.{len(self.by_name) + 1}"
        return name

    async def _upload(self, text: str, kind: str, place: str) -> str:
        from ringraft.base import approval
        from ringraft.client.dev_cluster import approval_directory
        from ringraft.client.runs import check_may_upload_code
        from ringraft.client.transfer import put_file

        if text in self._sources:
            return self._sources[text]
        with tempfile.TemporaryDirectory(prefix="ringraft-build-") as scratch:
            archive = Path(scratch) / "source.tar"
            bundle = await asyncio.to_thread(_pack, kind, place, archive)
            for warning in bundle.warnings:
                echo_err(f"warning: {warning}")
            await check_may_upload_code(self._target.client, "testing a build")
            if (approved := await asyncio.to_thread(approval_directory, self._target.addresses)) is not None:
                approval.approve(approved, bundle.sha256)
            await put_file(self._target.client, archive, label=text)
        self._sources[text] = bundle.sha256
        return bundle.sha256


def _directory_name(place: str) -> str:
    return Path(place).expanduser().resolve().name


def _pack(kind: str, place: str, archive: Path) -> Bundle:
    from ringraft.base.bundle import BundleError, pack

    try:
        return pack(_check_out(place, archive.parent) if kind == "git" else Path(place).expanduser(), archive)
    except BundleError as error:
        raise CommandFailed(ExitCode.ERROR, f"{place} cannot be uploaded: {error}") from None


def _check_out(ref: str, scratch: Path) -> Path:
    """Write all files of a commit into a new directory. The checkout's own files and index stay as they are."""

    def git(*arguments: str) -> str:
        command = ["env", f"GIT_INDEX_FILE={scratch / 'index'}", "git", *arguments]
        ran = subprocess.run(command, capture_output=True, text=True, errors="replace")
        if ran.returncode:
            fix = "run this in the engine's checkout, and name a branch, a tag or a commit of it"
            cause = ran.stderr.strip().partition("\n")[0]
            raise click.UsageError(f"git:{ref} cannot be read ({cause}); {fix}")
        return ran.stdout.strip()

    directory, top = scratch / "source", git("rev-parse", "--show-toplevel")
    git("-C", top, "read-tree", git("rev-parse", "--verify", "--end-of-options", f"{ref}^{{tree}}"))
    git("-C", top, "checkout-index", "--all", f"--prefix={directory}/")
    if (directory / ".gitmodules").exists():
        echo_err(f"warning: git:{ref} is uploaded without its submodules; if the build needs them, give dir:PATH")
    for rules in list(directory.rglob(".gitignore")):
        rules.unlink()  # Every file of a commit belongs to it.
    return directory

"""``ringraft debug bundle``: collects diagnostics into one archive, with secrets redacted."""

from __future__ import annotations

import asyncio
import io
import json
import platform
import re
import sys
import tarfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft import __version__
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import ExitCode, refuse_existing, require_path
from ringraft.cli.support.output import echo_err, plural, printed, render
from ringraft.cli.support.request import FORCE
from ringraft.cli.support.settings import overrides
from ringraft.client import ClientError
from ringraft.client.nodes import RELAY, Nodes

if TYPE_CHECKING:
    from ringraft.client import Client
    from ringraft.config import Settings

REQUEST_TIMEOUT_S = 5.0
LOG_BYTES_MAX = 4 * 1024 * 1024
"""The bundle includes at most this many bytes from the end of each log file."""
LOGS_MAX = 10
PATHS = (
    "/health", "/status", "/peers", "/raft/status", "/election/status", "/work/status", "/metrics",
    "/events?limit=1000", "/events?limit=1000&newest=true", "/gossip/peers", "/swim/status", "/admin/config",
    "/raft/log?limit=200",
)  # fmt: skip
"""The paths requested from each node. Work items are left out, because they are the user's data."""

HIDDEN = "***"
SECRET_NAMES = re.compile(r"(secret|password|passwd|credential|authorization|private_key|api_key|(^|_)token$)", re.I)
"""Matches the names of fields whose string values are redacted. A numeric ``token`` is a fencing token, and is kept."""
SECRET_TEXTS = (
    re.compile(r"(?i)\b(bearer|basic)\s+[^\s\"',;]+"),
    re.compile(r"(?i)\b(\w*(?:secret|password|passwd|api_key|auth_token))(\"?\s*[=:]\s*\"?)[^\s\"',;&]+"),
    re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----", re.S),
    re.compile(r"(?<=://)[^/\s@:]+:[^/\s@]+(?=@)"),
    re.compile(r"rr(?:t|j\d+)_[\w-]{20,}"),
)
"""Patterns of secrets in log lines."""


@click.group()
def debug() -> None:
    """Collect diagnostics for a bug report.

    \b
    Examples:
      ringraft debug bundle
    """


@debug.command()
@click.option("--out", type=click.Path(path_type=Path), metavar="FILE", help="Default: ringraft-debug-TIME.tar.gz.")
@click.option(
    "--config",
    "config_files",
    multiple=True,
    type=click.Path(path_type=Path),
    help="This node's settings file. Repeatable.",
)
@click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="Override a setting. Repeatable.")
@FORCE
@cluster_command
async def bundle(
    target: Target, out: Path | None, config_files: tuple[Path, ...], assignments: tuple[str, ...], force: bool
) -> None:
    """Write node status, settings and logs to one archive.

    The archive has the status of every node, and this machine's settings and recent logs. Secrets are redacted.

    \b
    Examples:
      ringraft debug bundle --out report.tar.gz
    """
    from ringraft.config import ConfigError, default_files, load_settings

    path = out or Path(f"ringraft-debug-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.tar.gz")
    require_path(path.parent, option="--out", kind="directory", code=ExitCode.ERROR)
    if not force:
        refuse_existing(path)
    for file in config_files:
        require_path(file, option="--config")
    settings: Settings | None = None
    parts: dict[str, str] = {"machine.json": json.dumps(_machine(), indent=2)}
    try:
        settings = load_settings(overrides({}, assignments, {}), files=config_files or default_files())
        parts["settings.json"] = _json(settings.to_public())
    except ConfigError as error:
        parts["settings.txt"] = "\n".join(error.faults)
    known = [target.token, *([] if settings is None else _secrets(settings))]
    if settings is not None:
        parts |= await asyncio.to_thread(_logs, settings)
    parts |= await nodes(target.client)
    cleaned = {name: redact(text, known) for name, text in parts.items()}
    await asyncio.to_thread(_write, path, cleaned)
    render(
        {"file": str(path), "parts": sorted(cleaned)},
        printed(path),
        f"the archive has {plural(len(cleaned), 'file')}; "
        "secrets are redacted, but not names of nodes, files or work types",
    )


def redact(text: str, known: Iterable[str | None]) -> str:
    """Redact the known secrets, and anything that looks like a secret."""
    for secret in sorted({one for one in known if one}, key=len, reverse=True):
        text = text.replace(secret, HIDDEN).replace(json.dumps(secret)[1:-1], HIDDEN)
    for pattern in SECRET_TEXTS:
        text = pattern.sub(lambda found: _redact_match(found), text)
    return text


def _redact_match(found: re.Match[str]) -> str:
    if found.re.groups == 2:
        return f"{found[1]}{found[2]}{HIDDEN}"
    return f"{found[1]} {HIDDEN}" if found.re.groups == 1 else HIDDEN


def _json(value: Any) -> str:
    return json.dumps(_without_secrets(value), indent=2, ensure_ascii=False)


def _without_secrets(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {
            name: HIDDEN if SECRET_NAMES.search(str(name)) and isinstance(each, str) else _without_secrets(each)
            for name, each in value.items()
        }
    return [_without_secrets(each) for each in value] if isinstance(value, list) else value


def _secrets(settings: Settings) -> list[str]:
    return [one.reveal() for one in (settings.auth.secret, settings.auth.token) if one is not None]


def _machine() -> dict[str, Any]:
    return {
        "ringraft": __version__,
        "python": sys.version,
        "platform": platform.platform(),
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }


def _logs(settings: Settings) -> dict[str, str]:
    """The ends of the log files, and the names and sizes of the files in the data directory."""
    texts: dict[str, str] = {}
    if settings.node.log_dir is not None and settings.node.log_dir.is_dir():
        newest = sorted(settings.node.log_dir.glob("*.log*"), key=lambda path: -path.stat().st_mtime)[:LOGS_MAX]
        for path in newest:
            with path.open("rb") as file:
                file.seek(max(0, path.stat().st_size - LOG_BYTES_MAX))
                texts[f"logs/{path.name}"] = file.read(LOG_BYTES_MAX).decode("utf-8", "replace")
    directory = settings.node.data_dir
    if directory.is_dir():
        listed = sorted(path for path in directory.rglob("*") if path.is_file())
        texts["data_dir.txt"] = "".join(f"{path.stat().st_size:>14} {path.relative_to(directory)}\n" for path in listed)
    return texts


async def nodes(client: Client) -> dict[str, str]:
    """Request each of ``PATHS`` from every known node. Errors are recorded in place of the response.

    Voters are contacted at their addresses in the Raft log, and other nodes through a voter's relay. A worker's address
    is self-reported, so the credential must not be sent to it.
    """
    asked = {_directory_name(url): (url, "") for url in client.addresses}
    try:
        cluster = await Nodes(client, deadline_s=REQUEST_TIMEOUT_S).status()
        voters = {row["node_id"]: row["url"] for row in cluster["voters"] if row["url"]}
        client.trust(voters.values())
        asked |= {_directory_name(url): (url, "") for url in voters.values()}
        listed = await Nodes(client, deadline_s=REQUEST_TIMEOUT_S).all()
        holder = voters.get(cluster["leader_id"] or "") or next(iter(voters.values()), client.addresses[0])
        others = [peer["node_id"] for peer in listed if peer["node_id"] not in voters and peer["state"] != "left"]
        asked |= {node_id: (holder, RELAY + node_id) for node_id in others}
    except ClientError as error:
        echo_err(f"the cluster does not answer: {error}; the bundle covers only this machine")
    found: dict[str, str] = {}
    for name, (url, before) in asked.items():
        answers = await asyncio.gather(*(_fetch(client, url, before + path) for path in PATHS))
        for path, text in zip(PATHS, answers, strict=True):
            found[f"nodes/{name}/{re.sub(r'[^a-z]+', '-', path).strip('-')}.txt"] = text
    return found


def _directory_name(url: str) -> str:
    return re.sub(r"[^\w.-]+", "_", url.partition("://")[2])


async def _fetch(client: Client, url: str, path: str) -> str:
    try:
        body = (await client.request("GET", path, address=url, deadline_s=REQUEST_TIMEOUT_S)).body
    except ClientError as error:
        return f"{type(error).__name__}: {error}\n"
    return body if isinstance(body, str) else _json(body)


def _write(path: Path, parts: Mapping[str, str]) -> None:
    with tarfile.open(path, "w:gz") as archive:
        for name, text in sorted(parts.items()):
            content = text.encode()
            entry = tarfile.TarInfo(f"ringraft-debug/{name}")
            entry.size, entry.mtime, entry.mode = len(content), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(content))
    path.chmod(0o600)

"""The cluster secret on the operator's machine: finds its file, creates it for a new cluster, and refuses another."""

from __future__ import annotations

import itertools
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from ringraft.cli.fleet.first_steps import is_context_of, saved_contexts
from ringraft.cli.fleet.shared import FleetOptions, HostsRefused
from ringraft.cli.support.connect import credentials_in
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err

if TYPE_CHECKING:
    from ringraft.fleet.fanout import HostPool
    from ringraft.fleet.hosts import Cluster, Host

NAME = "secret"
SECRET_BYTES = 32


@dataclass(frozen=True, slots=True)
class ClusterSecret:
    """The secret to deploy, and its file. Both are None if the hosts keep what they have."""

    file: Path | None = None
    text: str | None = None


def read_secret(path: Path | None) -> str | None:
    """Read the cluster secret that is sent to the machines, without its comment lines."""
    from ringraft.access.credentials import CredentialError
    from ringraft.settings.secret import cluster_secret

    if path is None:
        return None
    try:
        return "\n".join(cluster_secret(credentials_in("--secret-file", path)).keys())
    except CredentialError as error:
        raise CommandFailed(ExitCode.USAGE, f"--secret-file {path} {error}") from None


def new_secret() -> str:
    return secrets.token_hex(SECRET_BYTES)


def write_secret(path: Path, lines: Sequence[str]) -> None:
    """Replace a secret file atomically, with mode 0600. Raises CommandFailed."""
    from ringraft.tls.authority import write

    try:
        write(path.resolve(), "".join(f"{line}\n" for line in lines).encode(), is_secret=True)
    except OSError as fault:
        raise CommandFailed(ExitCode.ERROR, f"{path} cannot be written: {fault.strerror}") from None


def default_file(cluster: Cluster) -> Path:
    """Return ``./secret``, or ``./secret-2`` and so on if the context of another cluster names that file."""
    saved = saved_contexts().values()
    own = {one.token_file for one in saved if is_context_of(one, cluster)}
    taken = {one.token_file for one in saved} - own
    paths = (Path(NAME if number == 1 else f"{NAME}-{number}") for number in itertools.count(1))
    return next(path for path in paths if str(path.absolute()) not in taken)


async def check_secret(shared: FleetOptions, pool: HostPool, secret: str | None, *, must_be_held: bool = False) -> None:
    """Raise HostsRefused if ``secret`` would cut voters off, and CommandFailed if it must be theirs and is not."""
    from ringraft.fleet.secret import compare

    if secret is None:
        return
    found = await compare(pool, shared.cluster, secret)
    if found.objections:
        raise HostsRefused(f"nothing was changed: {found.objections[0].detail}", found.objections)
    if must_be_held and not found.is_held:
        raise CommandFailed(ExitCode.ERROR, "no voter that was reached has this secret; see ringraft fleet status")


async def secret_for(shared: FleetOptions, pool: HostPool, named: Path | None, *, creates: bool) -> ClusterSecret:
    """Choose the secret of a deployment. With ``creates``, a new cluster gets a new one. Raises HostsRefused."""
    from ringraft.fleet.fanout import Result
    from ringraft.fleet.secret import compare, is_in_use
    from ringraft.fleet.survey import probe

    cluster = shared.cluster
    if named is not None:
        await check_secret(shared, pool, text := read_secret(named))
        return ClusterSecret(named, text)
    if "auth.secret_file" in cluster.settings:
        return ClusterSecret()

    async def look(host: Host) -> Result:
        return Result(host.name, "not changed", facts=await probe(pool, host))

    results = await pool.each(dict.fromkeys((*cluster.voters, *shared.hosts)), look, is_quiet=True)
    voters, file = results[: len(cluster.voters)], default_file(cluster)
    if any(one.is_ok and (is_in_use(one.facts) or one.facts["has_secret"]) for one in voters):
        for candidate in _candidates(cluster):
            compared = await compare(pool, cluster, text := str(read_secret(candidate)))
            if compared.is_held and not compared.objections:
                return ClusterSecret(candidate, text)
        return ClusterSecret()
    if not all(one.is_ok for one in voters):
        if not creates or any(one.is_ok and is_in_use(one.facts) for one in results):
            return ClusterSecret()
        raise HostsRefused(
            "nothing was changed: not every voter was reached, so it is unknown whether this cluster exists already. "
            "To go on without them, name the secret with --secret-file",
            [one for one in results if not one.is_ok],
        )
    if not creates and not (cluster.needs_secret and file.exists()):
        if cluster.needs_secret:
            raise CommandFailed(ExitCode.USAGE, "no voter has a secret; name the cluster's with --secret-file FILE")
        return ClusterSecret()
    if file.exists():
        echo_err(f"using the cluster secret in {file}")
    else:
        write_secret(file, [new_secret()])
        echo_err(f"created the cluster secret in {file}")
    return ClusterSecret(file, read_secret(file))


def _candidates(cluster: Cluster) -> list[Path]:
    """The files that may hold an existing cluster's secret. A context's file may hold a token instead."""
    from ringraft.access.credentials import CredentialError, read_credentials
    from ringraft.fleet.onhost.prefix import TOKEN_START
    from ringraft.settings.secret import cluster_secret

    def holds_secret(path: Path) -> bool:
        try:
            return not cluster_secret(read_credentials(path)).reveal().startswith(TOKEN_START)
        except CredentialError:
            return False

    saved = [one.token_file for one in saved_contexts().values() if is_context_of(one, cluster)]
    paths = [default_file(cluster), Path(NAME), *(Path(file) for file in saved if file is not None)]
    return [path for path in dict.fromkeys(path.absolute() for path in paths) if holds_secret(path)]

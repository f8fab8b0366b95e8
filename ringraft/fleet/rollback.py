"""Which release each host returns to in a rollback.

A rollback undoes the newest update that any of the hosts has seen. Hosts that run that update's release go back to
the one that they ran before it, and all others stay. So it also undoes an update that stopped half way, and a second
rollback changes nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.survey import probe


async def newest_update(pool: HostPool, hosts: Sequence[Host]) -> str | None:
    """Return the release of the newest update that was tried on these hosts, or None if there was none."""

    async def look(host: Host) -> Result:
        return Result(host.name, "", facts=await probe(pool, host))

    probed = [one.facts for one in await pool.each(hosts, look, is_quiet=True) if one.is_ok]
    updates = [one["last_update"] for one in probed if one["last_update"] is not None]
    return str(max(updates, key=lambda update: update["at_s"])["to"]) if updates else None


def release_before(undone: str | None, probed: Facts) -> str:
    """Return the release that a host runs once the update to ``undone`` is undone. Raises HostFailed."""
    if undone is not None and probed["current"] != undone:
        return str(probed["current"])
    update = probed["last_update"]
    if update is None or update["to"] != undone:
        raise HostFailed(
            Kind.FAILED,
            f"this host has no previous release to roll back to: it was deployed with {probed['current']}; leave it "
            "out with --nodes, or install the older release with ringraft fleet update",
        )
    return str(update["from"])


def installed_release(wanted: str, probed: Facts) -> str:
    """Return the host's release whose id is ``wanted`` or starts with it. Raises HostFailed."""
    installed: list[str] = probed["releases"]
    found = [wanted] if wanted in installed else [release for release in installed if release.startswith(wanted)]
    if len(found) != 1:
        fault = "matches several releases" if found else "is not installed on this host"
        raise HostFailed(Kind.FAILED, f"--to {wanted} {fault}; choose from: {', '.join(found or installed)}")
    return found[0]

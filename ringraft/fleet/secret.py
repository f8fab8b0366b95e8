"""Guards the cluster secret: tells a new cluster from an existing one, and refuses a secret that would split it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ringraft.fleet.drift import read_settings
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import Kind
from ringraft.fleet.survey import PROBE_S, probe

OTHER = (
    "the given secret is not this cluster's; pass the file that it was deployed with (a voter has it as "
    "{prefix}/etc/secret). To change the secret, run: ringraft fleet rotate-secret"
)
HALF_WAY = (
    "its node has not loaded the last change of the secret yet; restart the nodes before the next change: "
    "ringraft fleet start --restart"
)


def holders(cluster: Cluster) -> tuple[Host, ...]:
    """The hosts that get the cluster secret."""
    return cluster.hosts if cluster.shares_secret else cluster.voters


def is_in_use(probed: Facts) -> bool:
    """Return True if a node runs on the host or has left its data there."""
    return bool(probed["has_data"]) or probed["pid"] is not None


@dataclass(frozen=True, slots=True)
class Comparison:
    """How a secret relates to the one on the voters. Voters that cannot be reached have no say."""

    objections: Sequence[Result]
    """A failure for each voter that must not get it."""
    is_held: bool
    """A voter has exactly this secret."""


async def compare(pool: HostPool, cluster: Cluster, secret: str) -> Comparison:
    """Compare ``secret`` with that of each voter."""
    lines = secret.strip().split("\n")

    async def ask(host: Host) -> Result:
        probed, remote = await probe(pool, host), await pool.remote(host)
        found = await remote.call("compare_secret", timeout_s=PROBE_S, url=host.own_url, secret=lines)
        is_loaded = "secret" not in (await read_settings(pool, host))["replaced"]
        reason = objection(len(lines), found["held"], found["accepts_given"], found["accepts_held"], is_loaded)
        facts: Facts = {"held": found["held"], "accepts_given": found["accepts_given"]}
        return Result(host.name, reason if reason and is_in_use(probed) else "", facts=facts)

    answers = [one for one in await pool.each(cluster.voters, ask, is_quiet=True) if one.is_ok]
    objecting = [one for one in answers if one.detail]
    if sum(bool(one.facts["accepts_given"]) and not one.detail for one in answers) > len(cluster.voters) // 2:
        # The cluster runs on this secret. A voter that has none of its lines is cut off, and is put right.
        objecting = [one for one in objecting if set(one.facts["held"]) != {None}]
    return Comparison(
        [Result(one.name, one.detail.format(prefix=pool.prefix), Kind.SECRET.value) for one in objecting],
        any(one.facts["held"] == list(range(len(lines))) for one in answers),
    )


def objection(
    count: int, held: Sequence[int | None], accepts_given: bool | None, accepts_held: bool | None, is_loaded: bool
) -> str | None:
    """Return why a voter's secret must not be replaced by one of ``count`` lines. ``compare_secret`` has the rest.

    A node sends its first line and accepts both. While nodes are restarted one by one, those with the old file and
    those with the new one must accept what the others send.
    """
    if accepts_given is False:
        return OTHER
    if not held or list(held) == list(range(count)):
        return None
    if accepts_given and accepts_held is False:
        return None  # The file was overwritten while the node ran, and this puts it right.
    if 0 not in held or held[0] is None:
        return OTHER
    return None if is_loaded else HALF_WAY

"""The rules of a rolling restart, as pure functions: the order of the nodes, and when a voter may be stopped."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ringraft.fleet.hosts import Host

BEHIND_MAX = 64
"""A voter that is at most this many entries behind counts as caught up. Under load no follower is fully current."""


@dataclass(frozen=True, slots=True)
class Voter:
    """One voter's status according to the leader."""

    is_alive: bool
    behind: int | None


@dataclass(frozen=True, slots=True)
class View:
    """The status of each voter as the leader reports it. ``leader_id`` is None if no node reported that it leads."""

    leader_id: str | None
    voters: Mapping[str, Voter]
    scheme: str | None = None
    """``http`` or ``https``, as the responding nodes use. None if no node responds."""

    @property
    def quorum_size(self) -> int:
        return len(self.voters) // 2 + 1


@dataclass(frozen=True, slots=True)
class Wave:
    """Hosts that are restarted together. A voter is always restarted alone."""

    hosts: tuple[Host, ...]
    is_voter: bool


def waves(hosts: Sequence[Host], leader_id: str | None, batch_size: int) -> tuple[Wave, ...]:
    """Order the restarts: workers in batches of ``batch_size``, then one voter at a time, the leader last.

    So a broken release is found on a machine that has no vote, and leadership moves only once.
    """
    assert batch_size >= 1
    others = [host for host in hosts if not host.is_voter]
    voters = sorted((host for host in hosts if host.is_voter), key=lambda host: host.name == leader_id)
    batches = [Wave(tuple(others[i : i + batch_size]), False) for i in range(0, len(others), batch_size)]
    return (*batches, *(Wave((voter,), True) for voter in voters))


def read_view(statuses: Mapping[str, Mapping[str, Any]]) -> View:
    """Return the voters' status as the leader with the newest term reports it. With no leader, all count as down.

    ``statuses`` has each node's ``/status``. Only the leader knows how far the followers are behind.
    """
    leading = [status for status in statuses.values() if status.get("is_leader") and status.get("has_quorum")]
    if leading:
        newest = max(leading, key=lambda status: int(status["term"]))
        rows = {row["node_id"]: Voter(bool(row.get("alive", True)), row["behind"]) for row in newest["voters"]}
        return View(newest["node_id"], rows, _scheme(newest))
    seen = {row["node_id"]: Voter(False, None) for status in statuses.values() for row in status.get("voters", ())}
    return View(None, seen, min(filter(None, map(_scheme, statuses.values())), default=None))


def _scheme(status: Mapping[str, Any]) -> str | None:
    return str(status["url"]).partition("://")[0] if status.get("url") else None


def stop_blocker(view: View, voter: str) -> str | None:
    """Return the reason why ``voter`` must not be stopped now, or None if a caught-up majority would remain.

    With one or two voters, writes pause during the restart. The other voter must still be caught up.
    """
    if view.leader_id is None:
        return "there is no leader"
    needed = view.quorum_size if len(view.voters) > 2 else len(view.voters) - 1
    left = [name for name, row in view.voters.items() if name != voter and is_caught_up(row)]
    if len(left) >= needed:
        return None
    missing = sorted(set(view.voters) - set(left) - {voter})
    return (
        f"{needed} of {len(view.voters)} voters must stay up, but stopping {voter} would leave {len(left)}; "
        f"{', '.join(missing) or 'the others'} {'is' if len(missing) == 1 else 'are'} down or behind"
    )


def is_caught_up(voter: Voter) -> bool:
    """Return True if the voter is alive and at most ``BEHIND_MAX`` entries behind."""
    return voter.is_alive and voter.behind is not None and voter.behind <= BEHIND_MAX


def successor(view: View) -> str | None:
    """Return the most up-to-date follower, to lead while the leader restarts. None if there is none."""
    able = [
        (row.behind, name)
        for name, row in view.voters.items()
        if name != view.leader_id and is_caught_up(row) and row.behind is not None
    ]
    return min(able)[1] if able else None


def coverage_percent(covered: int, hosts: int) -> float:
    """Return the percentage of hosts that run a healthy node."""
    return 100 * covered / max(1, hosts)

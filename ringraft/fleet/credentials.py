"""What a machine's node shows the others: a voter the cluster's secret, every other node a token of its own.

Whoever has the secret may do everything, and workers run on machines of strangers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ringraft.fleet.fanout import Crowd
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.survey import ASK_S, SECRET, ask

TO_BE_MADE = "a new token"
"""What a rehearsal writes in place of one."""


async def credential_of(
    crowd: Crowd,
    host: Host,
    cluster: Cluster,
    secret: str | None,
    seen: Mapping[str, Any],
    *,
    is_first_tls: bool = False,
    dry: bool = False,
) -> str | None:
    """What is to be written to a host; None leaves alone what is there. Raises HostFailed.

    ``seen`` is what a probe said. A token that still opens a voter is kept; another is made through a voter.
    ``is_first_tls``: the host is given its first certificate. Until it has that it can ask no voter, and its token was
    shown for all to read.
    """
    if secret is None or host.is_voter or cluster.shares_secret:
        return secret
    if seen["has_token"] and not is_first_tls and not await _is_refused(crowd, host, cluster.voters):
        return None
    return TO_BE_MADE if dry else await _new_token(crowd, host, cluster.voters)


async def _is_refused(crowd: Crowd, host: Host, voters: Sequence[Host]) -> bool:
    """Whether a voter says, asked by the host with its own token, that nobody knows it."""
    remote = await crowd.remote(host)
    for voter in voters:
        answer = await remote.call(
            "ask", timeout_s=2 * ASK_S, url=f"http://{voter.api_address}", method="GET", path="/status", body=None,
            secret=f"{crowd.prefix}/{SECRET}", within_s=ASK_S,
        )  # fmt: skip
        if answer["status"]:
            return bool(answer["status"] == 401)
    return False


async def _new_token(crowd: Crowd, host: Host, voters: Sequence[Host]) -> str:
    """A token for a host's node, of which the cluster keeps the digest."""
    failure = HostFailed(Kind.QUORUM, "there is no voter to make a token for it")
    for voter in voters:
        try:
            made = await ask(crowd, voter, "POST", "/admin/tokens", {"role": "worker", "node_id": host.name})
        except HostFailed as fault:
            failure = HostFailed(fault.kind, f"no token could be made for it: {fault.detail}")
        else:
            crowd.tell(host.name, f"has a token of its own, {made['token_id']}")
            return str(made["token"])
    raise failure

"""The Python client: REST calls and the pipelined ``/work/stream``.

A write ends in one of three ways: it returns an answer, it raises with ``outcome`` "not_applied", or it raises with
``outcome`` "unknown". The exception is ``ApiError`` or ``Unreachable``.

The client retries only when that is safe: the cluster reported that it did not apply the write, the write has an
idempotency key (which the retry reuses), or a fencing token makes it idempotent. A retry may go to any address.

Events are read by long polling. A stream of server-sent events that breaks before its first event leaves no position to
resume from.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ringraft.client.automation import Campaigns, Schedules
    from ringraft.client.blocking import SyncQueue
    from ringraft.client.cluster import Answer, Client, base_url
    from ringraft.client.errors import ApiError, ClientError, TransferError, Unreachable
    from ringraft.client.files import Files
    from ringraft.client.lock import Lock, LockLost
    from ringraft.client.nodes import Nodes
    from ringraft.client.notifications import Notifications
    from ringraft.client.plans import CmaesRuns, Gauntlets, Loops, Tournaments, Tunings
    from ringraft.client.pools import Pools
    from ringraft.client.queue import Queue
    from ringraft.client.ratings import Ratings
    from ringraft.client.records import Added, Event, Job, Lease, WorkItem
    from ringraft.client.router import Router
    from ringraft.client.secrets import Secrets
    from ringraft.client.stream import Stream
    from ringraft.client.training import Datasets, Games, Models
    from ringraft.client.work import LeaseGone, Work
    from ringraft.client.worker import Worker

__all__ = [
    "Added",
    "Answer",
    "ApiError",
    "Campaigns",
    "Client",
    "ClientError",
    "CmaesRuns",
    "Datasets",
    "Event",
    "Files",
    "Games",
    "Gauntlets",
    "Job",
    "Lease",
    "LeaseGone",
    "Lock",
    "LockLost",
    "Loops",
    "Models",
    "Nodes",
    "Notifications",
    "Pools",
    "Queue",
    "Ratings",
    "Router",
    "Schedules",
    "Secrets",
    "Stream",
    "SyncQueue",
    "Tournaments",
    "TransferError",
    "Tunings",
    "Unreachable",
    "Work",
    "WorkItem",
    "Worker",
    "base_url",
]  # fmt: skip

_MODULES = (
    "errors",
    "records",
    "automation",
    "files",
    "nodes",
    "notifications",
    "plans",
    "pools",
    "ratings",
    "secrets",
    "training",
    "cluster",
    "transfer",
    "artifacts",
    "work",
    "queue",
    "stream",
    "lock",
    "router",
    "subtasks",
    "worker",
    "blocking",
)
"""The modules that are searched for a name in ``__all__``, those with the cheapest imports first."""

if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        """Import on first use, so that the command line can name the error classes without loading aiohttp."""
        if name in _MODULES:
            return import_module(f"{__name__}.{name}")
        if name in __all__:
            for module in map(__getattr__, _MODULES):
                if name in vars(module):
                    return globals().setdefault(name, vars(module)[name])
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

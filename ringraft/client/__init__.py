"""The cluster as a client sees it: REST calls and the pipelined ``/work/stream``.

A write has three endings, and so has a call here: an answer, ``ApiError`` or ``Unreachable`` with
``outcome`` "not_applied", or one of them with "unknown". Only what is safe is repeated: what the
cluster says it did not apply, and whatever carries an idempotency key (or is idempotent by token)
with that same key, through whichever address answers.
"""

from ringraft.client.blocking import SyncQueue
from ringraft.client.cluster import Answer, Client, base_url
from ringraft.client.errors import ApiError, ClientError, TransferError, Unreachable
from ringraft.client.lock import Lock, LockLost
from ringraft.client.queue import Queue
from ringraft.client.records import Added, Event, Lease, WorkItem
from ringraft.client.router import Router
from ringraft.client.stream import Stream
from ringraft.client.work import LeaseGone, Work
from ringraft.client.worker import Worker

__all__ = [
    "Added", "Answer", "ApiError", "Client", "ClientError", "Event", "Lease", "LeaseGone", "Lock", "LockLost", "Queue",
    "Router", "Stream", "SyncQueue", "TransferError", "Unreachable", "Work", "WorkItem", "Worker", "base_url",
]  # fmt: skip

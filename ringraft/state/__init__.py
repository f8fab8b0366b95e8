"""The replicated state machine: the work queue, and what is built on it.

The state is a pure function of the Raft log. Applying an entry does no I/O, reads no clock, draws no random numbers,
does not depend on hash order and raises no exception.

The state is cut by subject. Each subject has its own records, tables, commands and deciders:

- ``queue`` has work items, leases, locks and scheduling, and imports no other subject. Start there.
- ``cluster``, ``schedules`` and ``training`` are built on the queue. ``pools`` also uses the cluster's tokens,
  ``training`` reads schedules, and ``notices`` follows training.

Above them, ``machine`` applies entries. It finds a command's decider in ``dispatch``, and then runs the ``hooks``.
``tables`` joins the subjects' tables. ``encoding``, ``snapshot`` and ``digest`` serialize and hash the state, ``view``
and ``waiting`` render it for the API, and ``invariants`` checks it in tests. Other packages import commands and records
from ``commands`` and ``records``.

Below them, ``model`` has the basic values and the decorators that declare records and commands. ``fields``,
``payloads``, ``times``, ``matching`` and ``containers`` need no state.

Terms used throughout:

- Log time (``log_ms``) is the clock of leases and timers. The leader stamps each entry with the log time at which its
  epoch began plus its monotonic time since. Unlike wall time it never jumps, and it stops while there is no leader.
- A grant gives a node the lease on an item. Its fencing token is derived from the log index. Only the result with the
  item's newest token counts. A partitioned worker may still be running the item, so execution is at least once.
- A live item is one that is not final. A final item is retired (removed) after the retention period.
- A variant is a game with its number of players, such as ``hex8_2p``; ``class_key`` holds it.
- ``DESIGN.md`` explains classes, shapes and tallies.
- A campaign is a source of items. It creates each item when a worker claims it.
- A gang is an item that runs on several workers at once.

Voters of two releases apply the same log and compare digests. Every value that reaches a record, including error texts
and the limits named ``*_MAX``, is therefore part of the protocol. Changing one needs a new version
(``encoding.versions``).
"""

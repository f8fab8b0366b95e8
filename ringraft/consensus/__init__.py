"""The replicated Raft log and leader election, behind the ``Consensus`` interface of ``base.py``.

This package orders entries and knows nothing about work items. Each layer imports only the layers below it:

- ``raft`` (the entry point) and ``node`` (one running voter), with the other top-level modules as their parts;
- ``modes`` (leadership policies), ``snapshot`` (creation and transfer), ``transport`` (connections to peers);
- ``core`` (PySyncObj and the protocol rules added to it);
- ``storage`` (write-ahead log, snapshot files, term and vote);
- ``base`` (interfaces and errors).

A write goes through ``RaftNode.propose``, waits in ``proposals.py`` for the next entry (group commit), is appended to
``storage/wal.py`` and is sent by ``core/leader.py``. The leader replicates while it syncs. An entry is committed once a
majority has synced it, with or without the leader.

The event loop never waits for the disk. The log changes in memory, one thread writes and syncs the changes, and votes
and acknowledgements are held until the sync that covers them has returned.
"""

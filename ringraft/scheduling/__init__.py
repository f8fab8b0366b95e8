"""The scheduler: the leader's decision on who gets a worker. ``docs/how-to/share-gpus.md`` has the rules for users.

Start at ``plan.py``, whose one pass decides all starts, stops and reservations. Its input is a ``snapshot.py``:

- ``work.py``: what an item takes of a worker, and for which party. ``weights.py`` has the parties' weights.
- ``census.py``: what waits, and what each party holds. ``debts.py`` and ``ledger.py`` count their debts.
- ``workers.py``: what runs where. ``room.py`` counts one worker's free resources.
- ``memory.py``: what the leader keeps between passes. ``revoked.py`` follows the programs that outlive their leases.

``scheduler.py`` makes a pass for each claim, for each report of an engine, and once a second. ``reasons.py`` puts a
pass's decisions into words, ``headroom.py`` reads them for pools, and ``usage.py`` shows the shares. The state machine
only checks that a choice still fits, so no number here is part of the replicated rules.

The other modules decide what work is wanted at all: an engine's next item, copies of slow or hung items, and timeouts.
"""

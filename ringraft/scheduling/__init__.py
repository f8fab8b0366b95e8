"""The scheduler: the leader's decision on who gets a worker. ``DESIGN.md`` has the rule with an example.

Start at ``plan.py``, whose one function decides all starts, reservations and stops. It reads:

- ``queues.py``: what waits, and on whose account. ``affinity.py`` ties a loop to the workers that it has used.
- ``shares.py``: which queue goes first, and whose engines it may stop. ``usage.py`` keeps the past for that, and
  ``starvation.py`` finds the queues that the shares alone could starve.
- ``quotas.py``: how many leases a submitter's queue may get.
- ``workers.py``: what runs where. ``room.py`` counts one worker's resources, and ``capacity.py`` the fleet's.
  ``revoked.py`` follows the programs that have lost their leases, and still run.
- ``backfill.py``: what may start on a reserved worker. ``kept.py``: the room that is kept for loops' later stages,
  and for the next steps of other work (``followers.py``).
- ``preemption.py``: the cheapest way to make room on one worker. ``reserving.py`` chooses among the workers.

``scheduler.py`` calls it at each claim, at each report of an engine, and once a second, and ``reasons.py`` says why an
item waits, with trial passes for who gets the next room (``forecast.py``).
The state machine only checks that a choice still fits, so no number here is part of the replicated rules.

The other modules decide what work is wanted at all: an engine's next item, copies of slow or hung items, and timeouts.
"""

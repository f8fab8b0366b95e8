"""Planted bugs in the work queue: the state machine and the replica."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

QUEUE = (
    Mutant(
        "token_not_compared",
        "complete, fail, start, renew and release accept any fencing token",
        "only the latest fencing token is valid",
        (
            Edit(
                "ringraft.state.queue.decide.item:check_token",
                "if grant is None or (grant.token != token and member is None):",
                "if grant is None:",
            ),
        ),
    ),
    Mutant(
        "lock_token_not_compared",
        "a lock can be renewed and released with any fencing token",
        "only the latest fencing token holds a lock",
        (
            Edit(
                "ringraft.state.queue.decide.lock:_own",
                "if lock is None or lock.token != op.token:",
                "if lock is None:",
            ),
            Edit("ringraft.state.queue.decide.lock:_own", "if op.holder not in (None, lock.holder) or", "if"),
        ),
    ),
    Mutant(
        "completed_again",
        "a repeated completion is applied again instead of returning the first result",
        "one accepted completion per item",
        (Edit("ringraft.state.queue.decide.finish:complete", "if end is not None:", "if end is not None and op.spawn:"),
         Edit("ringraft.state.queue.decide.finish:may_finish", "if item.is_leased:",
              "if item.is_leased or item.is_final:")),
    ),
    Mutant(
        "late_result_after_grant",
        "a pending item accepts a late result, however its lease ended",
        "a released, failed or timed-out lease cannot deliver a result",
        (
            Edit(
                "ringraft.state.queue.decide.finish:may_finish",
                'item.grant is not None and item.grant.verdict == "expired"',
                "item.grant is not None",
            ),
        ),
    ),
    Mutant(
        "lease_by_local_clock",
        "each replica expires leases by its own clock instead of log time",
        "state is a function of the log",
        (
            Edit(
                "ringraft.replica.replica:Replica.apply",
                "applied = machine.apply(index, entry)",
                "applied = machine.apply(index, type(entry)(max(entry.log_ms, self._clock.monotonic_ms()), "
                "entry.wall_ms, entry.epoch, entry.commands))",
            ),
        ),
    ),
    Mutant(
        "keys_lost_in_snapshot",
        "idempotency keys are lost when a snapshot is restored",
        "one effect per idempotency key",
        (
            Edit(
                "ringraft.state.machine:SnapshotRestore.end",
                "return self._machine",
                "self._machine._tables.keys.clear()\n    return self._machine",
            ),
        ),
    ),
    Mutant(
        "key_not_remembered",
        "an add does not record its idempotency key, so a retry adds again",
        "one effect per idempotency key",
        (Edit("ringraft.state.queue.decide.add:NewItems.key_lifetime", "if births else None",
              "if not births else None"),),
    ),
    Mutant(
        "renewal_without_effect",
        "a renewal succeeds without extending the lease",
        "a renewal extends the lease",
        (
            Edit(
                "ringraft.state.queue.decide.claim:_renew_one",
                "expires_log_ms=at.log_ms + item.grant.lease_ms,",
                "expires_log_ms=item.grant.expires_log_ms,",
            ),
        ),
    ),
    Mutant(
        "expiry_keeps_old_grant_alive",
        "an item whose lease expired is leased again with the old fencing token",
        "fencing tokens increase with every lease",
        (
            Edit(
                "ringraft.state.queue.decide.claim:_lease",
                "grant = Grant(op.node_id, token, lease_ms,",
                "token = item.grant.token if item.grant is not None else token\n"
                "        grant = Grant(op.node_id, token, lease_ms,",
            ),
        ),
    ),
    Mutant(
        "batch_stops_at_refusal",
        "a batch reports every completion as successful, including rejected ones",
        "a response reports the true outcome of each command",
        (
            Edit(
                "ringraft.state.machine:StateMachine._complete_batch",
                "if isinstance(outcome, Done):",
                "if isinstance(outcome, Done) or True:",
            ),
        ),
    ),
)  # fmt: skip

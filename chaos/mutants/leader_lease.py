"""Planted bugs in the leader lease of ``bully`` mode and in its epochs."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

LEADER_LEASE = (
    Mutant(
        "lease_without_majority",
        "a candidate takes the lease with a single voter's grant",
        "one lease holder per epoch",
        (
            Edit(
                "ringraft.consensus.modes.candidate:LeaseCandidate.granted",
                "elif sum(voter in view.voters for voter in grants.granted) >= quorum_size(view.voters):",
                "else:",
            ),
            Edit("ringraft.consensus.modes.candidate:Grants.since_ms", "quorum = quorum_size(voters)", "quorum = 1"),
        ),
    ),
    Mutant(
        "epoch_not_durable",
        "a voter responds without persisting its lease grant",
        "one lease holder per epoch, across restarts",
        (Edit("ringraft.consensus.modes.bully:Bully._flush", "if persist is not None:", "if False and persist:"),),
    ),
    Mutant(
        "epoch_not_checked",
        "entries of a stale epoch are applied",
        "entries of an earlier epoch are rejected",
        (
            Edit("ringraft.state.machine:StateMachine.apply", "if entry.epoch < tables.epoch:", "if False:"),
            # Without this second edit, the lease holder would never append an entry of a stale epoch.
            Edit(
                "ringraft.consensus.modes.candidate:LeaseCandidate._hold",
                "if view.begun > self._grants.epoch:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "lease_justifies_reads",
        "the lease holder serves reads without confirming that it is the Raft leader",
        "a read sees every write acknowledged before it",
        (
            Edit(
                "ringraft.consensus.node:RaftNode.read_barrier",
                "refusal = self.modes.policy.refusal()\n",
                "refusal = self.modes.policy.refusal()\n"
                "    if getattr(self.modes.policy, 'lease', None) is not None:\n"
                "        return self.log.applied_index()\n",
            ),
        ),
    ),
    Mutant(
        "grant_before_expiry",
        "a voter treats its grant as expired after a quarter of the lease",
        "a grant does not expire before the holder's lease",
        (
            Edit(
                "ringraft.consensus.modes.lease_voter:LeaseVoter.free_reason",
                "if now_ms >= self._until_ms:",
                "if now_ms >= self._until_ms - self._lease_ms * 3 // 4:",
            ),
        ),
    ),
    Mutant(
        "grant_forgotten_at_restart",
        "a restarted voter forgets its grant and starts from the first epoch",
        "a restarted voter honours its grant",
        (Edit("ringraft.consensus.modes.bully:Bully.__init__", "stored=stored,", "stored=StoredGrant(),"),),
    ),
    Mutant(
        "lease_never_ends",
        "the holder ignores the expiry of its lease",
        "a partitioned lease holder steps down",
        (
            Edit("ringraft.consensus.modes.candidate:LeaseCandidate.epoch", "and now_ms < self._end_ms", ""),
            Edit(
                "ringraft.consensus.modes.candidate:LeaseCandidate._hold",
                "if now_ms >= self._end_ms:",
                "if now_ms < 0:",
            ),
        ),
    ),
)

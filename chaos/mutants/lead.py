"""Bugs in who leads: the leader's lease, its epochs, and what a holder may do."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

LEAD = (
    Mutant(
        "lease_without_majority",
        "a candidate takes one voter's grant for a majority's",
        "one holder of an epoch",
        (
            Edit(
                "ringraft.consensus.modes.candidate:Contender.granted",
                "elif sum(voter in view.voters for voter in grants.granted) >= quorum_size(view.voters):",
                "else:",
            ),
            Edit("ringraft.consensus.modes.candidate:Grants.since_ms", "quorum = quorum_size(voters)", "quorum = 1"),
        ),
    ),
    Mutant(
        "epoch_not_durable",
        "a voter answers for its grant without writing it down",
        "one holder of an epoch, over restarts too",
        (Edit("ringraft.consensus.modes.bully:Bully._flush", "if keep is not None:", "if False and keep:"),),
    ),
    Mutant(
        "epoch_not_checked",
        "entries of an epoch that is over are carried out",
        "nothing is accepted from an older epoch",
        (
            Edit("ringraft.state.machine:StateMachine.apply", "if entry.epoch < tables.epoch:", "if False:"),
            # The holder itself would not make any.
            Edit("ringraft.consensus.modes.candidate:Contender._hold",
                 "if view.begun > self._grants.epoch:", "if False:"),
        ),
    ),
    Mutant(
        "lease_justifies_reads",
        "the holder of the lease answers reads without asking whether it still leads the log",
        "a read sees what was acknowledged before it",
        (
            Edit(
                "ringraft.consensus.modes.switch:LedLog.read_barrier",
                "refusal = self._refusal()\n",
                "refusal = self._refusal()\n"
                "    if getattr(self._mandate, 'lease', None) is not None:\n"
                "        return self.log.applied_index\n",
            ),
        ),
    ),
    Mutant(
        "grant_before_expiry",
        "a voter grants anew when a quarter of the lease has passed",
        "no grant by expiry before the holder's own end",
        (
            Edit(
                "ringraft.consensus.modes.lease_voter:Voter.standing",
                "if now_ms >= self._until_ms:",
                "if now_ms >= self._until_ms - self._lease_ms * 3 // 4:",
            ),
        ),
    ),
    Mutant(
        "grant_forgotten_at_restart",
        "a voter that restarts has granted nobody, and begins with the first epoch again",
        "a restarted voter honours its grant",
        (Edit("ringraft.consensus.modes.bully:Bully.__init__", "kept=kept,", "kept=Kept(),"),),
    ),
    Mutant(
        "lease_never_ends",
        "the holder does not look at its own clock",
        "a holder that is cut off leads no more",
        (Edit("ringraft.consensus.modes.candidate:Contender.epoch", "and now_ms < self._end_ms", ""),
         Edit("ringraft.consensus.modes.candidate:Contender._hold", "if now_ms >= self._end_ms:", "if now_ms < 0:")),
    ),
)  # fmt: skip

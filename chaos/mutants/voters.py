"""Planted bugs in membership changes and in leader failure detection."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

VOTERS = (
    Mutant(
        "majority_never_grows",
        "a leader keeps using the smallest quorum that it has seen",
        "a majority of the current voters has every committed entry",
        (
            Edit(
                "ringraft.consensus.core.leader:Followers.adopt_configuration",
                "quorum_size(self._configuration.voters())",
                "min(quorum_size(self._configuration.voters()), self._quorum) if leads "
                "else quorum_size(self._configuration.voters())",
            ),
        ),
    ),
    Mutant(
        "commit_of_a_removal_not_kept",
        "the commit index of a membership change is not persisted at once",
        "the remaining voters can elect a leader without the removed one",
        (
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.persist_commit_index",
                "self._is_mark_due = self._is_mark_sync_due = True",
                "pass",
            ),
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.persist_change_commit",
                "self._is_change_due = True",
                "pass",
            ),
        ),
    ),
    Mutant(
        "silent_leader_never_deserted",
        "a leader counts as alive until its port refuses a connection",
        "a majority makes progress while a minority is down",
        (
            Edit(
                "ringraft.consensus.core.prevote:Election._live_until_s",
                "self.heard_s + self._timing.election_min_s",
                "math.inf",
            ),
        ),
    ),
)

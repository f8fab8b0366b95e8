"""Bugs to plant in how the voters change, and in how those that are left go on."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

VOTERS = (
    Mutant(
        "majority_never_grows",
        "a leader goes on counting by the fewest voters that it has known",
        "what is committed is held by a majority of the voters as they are",
        (
            Edit(
                "ringraft.consensus.core.leader:Followers.follow",
                "quorum_size(self._electorate.voters())",
                "min(quorum_size(self._electorate.voters()), self._quorum) if leads "
                "else quorum_size(self._electorate.voters())",
            ),
        ),
    ),
    Mutant(
        "commit_of_a_removal_not_kept",
        "no disk is told at once that a change of the voters is committed",
        "those who stay can elect without the one that has left",
        (
            Edit(
                "ringraft.consensus.storage.wal:Journal.keep_commit_index",
                "self._is_mark_due = self._is_mark_kept = True",
                "pass",
            ),
            Edit("ringraft.consensus.storage.wal:Journal.keep_change", "self._is_change_due = True", "pass"),
        ),
    ),
    Mutant(
        "silent_leader_never_deserted",
        "a leader counts as live until its port refuses",
        "a majority goes on while a minority is away",
        (Edit("ringraft.consensus.core.prevote:Election._live_until_s", "self.heard_s + self._live_s", "math.inf"),),
    ),
)

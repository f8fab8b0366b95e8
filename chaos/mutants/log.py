"""Bugs in the replicated log: journal, votes, commits, reads, snapshots."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

LOG = (
    Mutant(
        "votes_counted_twice",
        "a vote that arrives twice counts twice",
        "one leader per term",
        (Edit("ringraft.consensus.core.safety:Votes.is_new", "if voter in self.voters:", "if voter in ():"),),
    ),
    Mutant(
        "two_votes_a_term",
        "a node forgets whom it voted for, and votes again in the same term",
        "one vote per node and term",
        (
            Edit(
                "ringraft.consensus.storage.wal:Journal.setCurrentTerm",
                "assert term > self._vote.term or",
                "assert True or",
            ),
            Edit(
                "ringraft.consensus.core.log:RaftLog._take_of_election",
                "if is_asked_to or not self.has_live_leader():\n",
                "if is_asked_to or not self.has_live_leader():\n                self._SyncObj__votedForNodeId = None\n",
            ),
        ),
    ),
    Mutant(
        "truncation_on_a_match",
        "entries that arrive again cut the log behind them, committed ones too",
        "what is committed stays",
        (
            Edit("ringraft.consensus.core.safety:place", "if log[index - first][2] != term:", "if index <= last:"),
            Edit(
                "ringraft.consensus.core.safety:place",
                "            if index <= commit_index:",
                "            if index < 0:",
            ),
            Edit(
                "ringraft.consensus.storage.wal:Journal.deleteEntriesFrom",
                "assert index >= self._commit_index,",
                "assert True,",
            ),
        ),
    ),
    Mutant(
        "conflict_not_cut",
        "a follower keeps its own entries where the leader's conflict, and says that they match",
        "the same entry at the same index everywhere",
        (
            Edit(
                "ringraft.consensus.core.safety:place",
                "            return Placement(index, _records(entries, offset, prev), matched)",
                "            return Placement(None, (), matched)",
            ),
        ),
    ),
    Mutant(
        "commit_beyond_the_match",
        "a follower commits as far as the leader says, also what it holds of another leader",
        "the same entry at the same index everywhere",
        (
            Edit(
                "ringraft.consensus.core.follower:Intake.take",
                "min(message.commit_index, placement.matched)",
                "min(message.commit_index, log.last_index())",
            ),
        ),
    ),
    Mutant(
        "answer_of_a_replaced_entry",
        "who proposed into an entry that another one replaced is told the other one's outcome",
        "an answer is of the command it answers",
        (Edit("ringraft.consensus.proposals:Proposals.applied", "if made.term == term:", "if made:"),),
    ),
    Mutant(
        "unknown_called_not_applied",
        "a proposal in an entry that nobody has confirmed ends as not applied",
        "not applied means never",
        (Edit("ringraft.consensus.proposals:Proposals.expire", "if proposal.index:", "if proposal.index < 0:"),),
    ),
    Mutant(
        "log_time_begins_anew",
        "a new leader stamps entries with its own clock instead of going on from the log's time",
        "time without a leader ends nothing",
        (
            Edit(
                "ringraft.consensus.entries:EntryMaker._append",
                "log_ms=base.log_ms + self._clock.monotonic_ms() - base.monotonic_ms,",
                "log_ms=self._clock.monotonic_ms(),",
            ),
        ),
    ),
    Mutant(
        "commit_by_an_older_term",
        "a leader commits an entry of an older term by counting copies of it",
        "what is committed stays (the figure 8 of the Raft paper)",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._SyncObj__getEntries",
                "return self._journal[position : position + 1]",
                "return [(command, index, self.term()) for command, index, _ in "
                "self._journal[position : position + 1]]",
            ),
        ),
    ),
    Mutant(
        "no_sync_before_an_answer",
        "a follower says that it holds entries before its disk does",
        "acknowledged means kept, whatever dies",
        (
            Edit(
                "ringraft.consensus.core.follower:Intake.take",
                "log.promise(leader_id, answer)",
                "self._host.send(leader_id, encode(answer))",
            ),
        ),
    ),
    Mutant(
        "heartbeat_promises_the_unsynced",
        "the answer to a heartbeat counts entries that are not durable yet",
        "acknowledged means kept, whatever dies",
        (
            Edit(
                "ringraft.consensus.core.follower:Intake.take",
                "durable = min(placement.matched, log.durable_index())",
                "durable = placement.matched",
            ),
        ),
    ),
    Mutant(
        "own_copy_counted_unsynced",
        "a leader counts its own copy of an entry before its disk holds it",
        "acknowledged means kept, whatever dies",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._held_by_majority",
                "self._followers.reached(self.durable_index(),",
                "self._followers.reached(self.last_index(),",
            ),
        ),
    ),
    Mutant(
        "vote_leaves_before_its_sync",
        "a vote is sent before the disk holds it",
        "one vote per node and term, over power cuts too",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog.promise",
                "self._promises.make(peer_id, message)",
                "self._host.send(peer_id, encode(message)) if isinstance(message, Vote | RequestVote) "
                "else self._promises.make(peer_id, message)",
            ),
        ),
    ),
    Mutant(
        "term_not_kept",
        "the vote file is written once and never again",
        "terms never fall over restarts",
        (
            Edit(
                "ringraft.consensus.storage.wal:Journal._write_out",
                "if vote != self._vote_kept:",
                "if vote != self._vote_kept and not self._vote_kept.term:",
            ),
        ),
    ),
    Mutant(
        "sync_that_syncs_nothing",
        "the journal writes and says that it synced",
        "acknowledged means kept, whatever dies",
        (Edit("ringraft.consensus.storage.wal:Journal.sync", "self._tape.sync()", "self._tape.flush()"),),
    ),
    Mutant(
        "sync_covers_what_came_during_it",
        "a sync counts for entries that were written while it ran",
        "acknowledged means kept, whatever dies",
        (
            Edit(
                "ringraft.consensus.storage.wal:Journal.sync",
                "self._synced = written\n",
                "self._synced = self._written\n",
            ),
        ),
    ),
    Mutant(
        "half_is_a_majority",
        "one copy too few decides",
        "a majority of the configured voters, and nothing lowers it",
        (
            Edit(
                "ringraft.consensus.core.leader:Followers.reached",
                "agreed(values, self._quorum)",
                "agreed(values, self._quorum - 1)",
            ),
        ),
    ),
    Mutant(
        "stale_answers_counted",
        "an acknowledgement of an older term counts in the present one",
        "replies of a stale term are dropped",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._take_answer",
                "if answer.term < self.term() or not self.is_leader()",
                "if not self.is_leader()",
            ),
        ),
    ),
    Mutant(
        "reads_without_a_barrier",
        "a node answers reads that must be fresh from what it happens to have applied",
        "a read sees what was acknowledged before it",
        (
            Edit(
                "ringraft.consensus.raft:RaftConsensus.read_barrier",
                "self._pace.soon()\n",
                "return self._log.applied_index()\n",
            ),
        ),
    ),
    Mutant(
        "leader_reads_without_a_round",
        "who believes to lead confirms reads by itself, without asking a majority",
        "a leader that was replaced answers no read",
        (
            Edit(
                "ringraft.consensus.read_index:Reads._begin",
                "if log.confirmed_round() >= self._question.number:",
                "if log.is_leader():",
            ),
        ),
    ),
    Mutant(
        "snapshot_named_before_its_sync",
        "a snapshot gets its name while its bytes are on their way to the disk",
        "log and snapshot agree at every instant of a crash",
        (Edit("ringraft.consensus.snapshot.store:SnapshotWriter.commit", "self._file.sync()", "pass"),),
    ),
    Mutant(
        "log_dropped_before_the_snapshot",
        "the log forgets what a snapshot covers before that snapshot is durable",
        "log and snapshot agree at every instant of a crash",
        (
            Edit(
                "ringraft.consensus.snapshot.coordinator:Images.make",
                "snapshot = await in_thread(writer.commit)\n",
                "self._log.forget_before(base.index)\n    self._log.forget_before(base.index)\n"
                "    self._log._journal._note(__import__('ringraft.consensus.storage.wal', "
                "fromlist=['Drop']).Drop(base.index - 1))\n"
                "    snapshot = await in_thread(writer.commit)\n",
            ),
        ),
    ),
    Mutant(
        "snapshot_ahead_of_its_log",
        "a snapshot is kept before this node's own log is durable as far",
        "log and snapshot agree at every instant of a crash",
        (Edit("ringraft.consensus.snapshot.coordinator:Images.make", "await self._log_kept()", "pass"),),
    ),
    Mutant(
        "applied_twice_after_install",
        "the last entry that an installed snapshot covers is applied on top of it",
        "each entry is applied once",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog.stand_at",
                "self._SyncObj__raftLastApplied = base.index",
                "self._SyncObj__raftLastApplied = base.index - 1",
            ),
        ),
    ),
    Mutant(
        "damaged_tail_votes",
        "a voter whose journal has lost its end votes as if it had never held those entries",
        "one damaged disk loses no acknowledged write",
        (Edit("ringraft.consensus.storage.wal:Journal._repair", "filter(None, (stored, lost))", "()"),),
    ),
    Mutant(
        "vote_floor_not_stored",
        "a voter whose journal has lost its end forgets that at its next start",
        "one damaged disk loses no acknowledged write",
        (
            Edit("ringraft.consensus.storage.wal:Journal._repair", "write_floor(disk, directory, self._floor)", "pass"),
            Edit(
                "ringraft.consensus.storage.wal:Journal.sync",
                "if is_floor_removal_due:",
                "if is_floor_removal_due is None:",
            ),
        ),
    ),
    Mutant(
        "high_water_not_read",
        "a start ignores how far the journal was synced, so a cut at the end of a record goes unnoticed",
        "one damaged disk loses no acknowledged write",
        (
            Edit(
                "ringraft.consensus.storage.vote_floor:lost_tail",
                "if HIGH_WATER_NAME in found.names:",
                "if HIGH_WATER_NAME in ():",
            ),
        ),
    ),
    Mutant(
        "wiped_directory_votes",
        "a voter that comes back with an empty directory votes as if it had kept its promises",
        "who lost what it promised has no vote until it is admitted again",
        (
            Edit(
                "ringraft.consensus.voters:Roll.may_vote", "return self.seat.standing == Standing.MEMBER", "return True"
            ),
            Edit(
                "ringraft.consensus.voters:Roll._is_counted",
                "said is None or said.standing != Standing.MEMBER or self.is_foreign(peer_id)",
                "said is None",
            ),
            Edit("ringraft.consensus.voters:Roll._is_counted", 'record.data_id in ("", said.data_id)', "True"),
        ),
    ),
)

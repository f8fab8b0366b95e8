"""Planted bugs in the Raft log: write-ahead log, votes, commits, reads and snapshots."""

from __future__ import annotations

from chaos.mutants.mutant import Edit, Mutant

LOG = (
    Mutant(
        "votes_counted_twice",
        "a duplicated vote is counted twice",
        "one leader per term",
        (Edit("ringraft.consensus.core.safety:Votes.is_new", "if voter in self.voters:", "if voter in ():"),),
    ),
    Mutant(
        "two_votes_a_term",
        "a node forgets its vote and votes again in the same term",
        "one vote per node and term",
        (
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.setCurrentTerm",
                "assert term > self._vote.term or",
                "assert True or",
            ),
            Edit(
                "ringraft.consensus.core.log:RaftLog._handle_election",
                "if is_asked_to or not self.has_live_leader():\n",
                "if is_asked_to or not self.has_live_leader():\n                self._SyncObj__votedForNodeId = None\n",
            ),
        ),
    ),
    Mutant(
        "truncation_on_a_match",
        "duplicate entries truncate the log, including committed entries",
        "committed entries are never lost",
        (
            Edit("ringraft.consensus.core.safety:place", "if log[index - first][2] != term:", "if index <= last:"),
            Edit(
                "ringraft.consensus.core.safety:place",
                "            if index <= commit_index:",
                "            if index < 0:",
            ),
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.deleteEntriesFrom",
                "assert index >= self._commit_index,",
                "assert True,",
            ),
        ),
    ),
    Mutant(
        "conflict_not_cut",
        "a follower keeps conflicting entries and reports a match",
        "every log has the same entry at each committed index",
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
        "a follower adopts the leader's commit index beyond the entries that match",
        "every log has the same entry at each committed index",
        (
            Edit(
                "ringraft.consensus.core.follower:AppendReceiver.on_append",
                "min(message.commit_index, placement.matched)",
                "min(message.commit_index, log.last_index())",
            ),
        ),
    ),
    Mutant(
        "answer_of_a_replaced_entry",
        "a proposal whose entry was replaced gets the outcome of the replacement",
        "an outcome belongs to its own command",
        (Edit("ringraft.consensus.proposals:Proposals.applied", "if pending.term == term:", "if pending:"),),
    ),
    Mutant(
        "unknown_called_not_applied",
        "a proposal that times out in an uncommitted entry is reported as not applied",
        "a write reported as not applied never takes effect",
        (Edit("ringraft.consensus.proposals:Proposals.expire", "if proposal.index:", "if proposal.index < 0:"),),
    ),
    Mutant(
        "log_time_begins_anew",
        "a new leader stamps entries with its own clock instead of continuing log time",
        "time without a leader expires no lease",
        (
            Edit(
                "ringraft.consensus.proposals:EntryBatcher._append",
                "log_ms=base.log_ms + self._log_clock.monotonic_ms() - base.monotonic_ms,",
                "log_ms=self._log_clock.monotonic_ms(),",
            ),
        ),
    ),
    Mutant(
        "commit_by_an_older_term",
        "a leader commits an entry of an earlier term by counting replicas",
        "committed entries are never lost (figure 8 of the Raft paper)",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._SyncObj__getEntries",
                "return self._wal[position : position + 1]",
                "return [(command, index, self.term()) for command, index, _ in self._wal[position : position + 1]]",
            ),
        ),
    ),
    Mutant(
        "no_sync_before_an_answer",
        "a follower acknowledges entries before syncing them",
        "an acknowledged write survives any crash",
        (
            Edit(
                "ringraft.consensus.core.follower:AppendReceiver.on_append",
                "log.send_when_durable(leader_id, answer)",
                "self._host.send(leader_id, encode(answer))",
            ),
        ),
    ),
    Mutant(
        "heartbeat_promises_the_unsynced",
        "a heartbeat response acknowledges unsynced entries",
        "an acknowledged write survives any crash",
        (
            Edit(
                "ringraft.consensus.core.follower:AppendReceiver.on_append",
                "durable = min(placement.matched, log.durable_index())",
                "durable = placement.matched",
            ),
        ),
    ),
    Mutant(
        "own_copy_counted_unsynced",
        "a leader counts its own copy of an entry before syncing it",
        "an acknowledged write survives any crash",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._majority_index",
                "self._followers.majority_value(self.durable_index(),",
                "self._followers.majority_value(self.last_index(),",
            ),
        ),
    ),
    Mutant(
        "vote_leaves_before_its_sync",
        "a vote is sent before it is synced",
        "one vote per node and term, across power failures",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog.send_when_durable",
                "self._held_acks.send(peer_id, message)",
                "self._host.send(peer_id, encode(message)) if isinstance(message, Vote | RequestVote) "
                "else self._held_acks.send(peer_id, message)",
            ),
        ),
    ),
    Mutant(
        "term_not_kept",
        "the vote file is written only once",
        "terms never decrease across restarts",
        (
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog._write_out",
                "if vote != self._durable_vote:",
                "if vote != self._durable_vote and not self._durable_vote.term:",
            ),
        ),
    ),
    Mutant(
        "sync_that_syncs_nothing",
        "the write-ahead log reports a sync after only writing",
        "an acknowledged write survives any crash",
        (Edit("ringraft.consensus.storage.wal:WriteAheadLog.sync", "self._writer.sync()", "self._writer.flush()"),),
    ),
    Mutant(
        "sync_covers_what_came_during_it",
        "a sync is credited with entries that were appended while it ran",
        "an acknowledged write survives any crash",
        (
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.sync",
                "self.synced = written\n",
                "self.synced = self.written\n",
            ),
        ),
    ),
    Mutant(
        "half_is_a_majority",
        "the quorum is one voter too small",
        "a commit needs a majority of the configured voters",
        (
            Edit(
                "ringraft.consensus.core.leader:Followers.majority_value",
                "quorum_value(values, self._quorum)",
                "quorum_value(values, self._quorum - 1)",
            ),
        ),
    ),
    Mutant(
        "stale_answers_counted",
        "an acknowledgement from an earlier term counts in the current term",
        "responses of a stale term are ignored",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog._handle_response",
                "if answer.term < self.term() or not self.is_leader()",
                "if not self.is_leader()",
            ),
        ),
    ),
    Mutant(
        "reads_without_a_barrier",
        "a node serves linearizable reads from its local state without a read index",
        "a read sees every write acknowledged before it",
        (
            Edit(
                "ringraft.consensus.node:RaftNode.read_barrier",
                "self._timer.soon()\n",
                "return self.log.applied_index()\n",
            ),
        ),
    ),
    Mutant(
        "leader_reads_without_a_round",
        "a leader confirms reads without contacting a majority",
        "a deposed leader serves no linearizable read",
        (
            Edit(
                "ringraft.consensus.read_index:Reads._begin",
                "if log.confirmed_round() >= self._confirmation.number:",
                "if log.is_leader():",
            ),
        ),
    ),
    Mutant(
        "snapshot_named_before_its_sync",
        "a snapshot is renamed before it is synced",
        "log and snapshot are consistent after any crash",
        (Edit("ringraft.consensus.storage.snapshot_store:SnapshotWriter.commit", "self._file.sync()", "pass"),),
    ),
    Mutant(
        "log_dropped_before_the_snapshot",
        "the log is compacted before the snapshot is durable",
        "log and snapshot are consistent after any crash",
        (
            Edit(
                "ringraft.consensus.snapshot.coordinator:Snapshots.create",
                "snapshot = await in_thread(writer.commit)\n",
                "self._log.compact_before(base.index)\n    self._log.compact_before(base.index)\n"
                "    self._log._wal._enqueue(__import__('ringraft.consensus.storage.wal', "
                "fromlist=['Drop']).Drop(base.index - 1))\n"
                "    snapshot = await in_thread(writer.commit)\n",
            ),
        ),
    ),
    Mutant(
        "snapshot_ahead_of_its_log",
        "a snapshot becomes durable before the local log has been synced that far",
        "log and snapshot are consistent after any crash",
        (
            Edit(
                "ringraft.consensus.snapshot.coordinator:Snapshots.create",
                "await self._wait_log_durable()",
                "pass",
            ),
        ),
    ),
    Mutant(
        "applied_twice_after_install",
        "the last entry of an installed snapshot is applied again",
        "each entry is applied once",
        (
            Edit(
                "ringraft.consensus.core.log:RaftLog.install_snapshot",
                "self._SyncObj__raftLastApplied = base.index",
                "self._SyncObj__raftLastApplied = base.index - 1",
            ),
        ),
    ),
    Mutant(
        "damaged_tail_votes",
        "a voter whose log lost its tail still votes for candidates that lack the lost entries",
        "one damaged disk loses no acknowledged write",
        (Edit("ringraft.consensus.storage.wal:WriteAheadLog._repair", "filter(None, (stored, lost))", "()"),),
    ),
    Mutant(
        "vote_floor_not_stored",
        "a voter whose log lost its tail forgets that loss (its vote floor) at the next start",
        "one damaged disk loses no acknowledged write",
        (
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog._repair",
                "write_floor(disk, directory, self._floor)",
                "pass",
            ),
            Edit(
                "ringraft.consensus.storage.wal:WriteAheadLog.sync",
                "if is_floor_removal_due:",
                "if is_floor_removal_due is None:",
            ),
        ),
    ),
    Mutant(
        "high_water_not_read",
        "startup ignores the high-water mark and misses a truncation at a record boundary",
        "one damaged disk loses no acknowledged write",
        (
            Edit(
                "ringraft.consensus.storage.vote_floor:lost_tail",
                "if HIGH_WATER_NAME in recovered.names:",
                "if HIGH_WATER_NAME in ():",
            ),
        ),
    ),
    Mutant(
        "wiped_directory_votes",
        "a voter with a wiped data directory votes at once",
        "a wiped voter has no vote until it is promoted again",
        (
            Edit(
                "ringraft.consensus.voters:VoterSet.may_vote",
                "return self.status.state == VoterState.MEMBER",
                "return True",
            ),
            Edit(
                "ringraft.consensus.voters:VoterSet._is_counted",
                "intro is None or intro.standing != VoterState.MEMBER or self.is_foreign(peer_id)",
                "intro is None",
            ),
            Edit("ringraft.consensus.voters:VoterSet._is_counted", 'record.data_id in ("", intro.data_id)', "True"),
        ),
    ),
)

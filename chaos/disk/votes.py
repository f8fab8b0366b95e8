"""Checks the terms and votes that voters report and store, across restarts."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path

from ringraft.consensus.storage.hard_state import Vote

LEADERSHIP = re.compile(r"action=leadership node=(\S+) leader=(\S+) term=(\d+) role=leader")


@dataclass(slots=True)
class Votes:
    """The reported and stored terms and votes of all voters."""

    leaders: dict[int, str] = field(default_factory=dict)
    stored: dict[str, Vote] = field(default_factory=dict)
    reported: dict[str, int] = field(default_factory=dict)
    _read_to: dict[str, int] = field(default_factory=dict)

    def read_log(self, name: str, log: Path) -> list[str]:
        """Read leadership changes from a voter's process log, and return any term with two leaders."""
        problems = []
        with log.open("rb") as file:
            file.seek(self._read_to.get(name, 0))
            text = file.read()
            text = text[: text.rfind(b"\n") + 1]
            self._read_to[name] = self._read_to.get(name, 0) + len(text)
        for node, leader, term in LEADERSHIP.findall(text.decode("utf-8", "replace")):
            if node == leader and self.leaders.setdefault(int(term), node) != node:
                problems.append(f"{node} and {self.leaders[int(term)]} both led term {term}")
        return problems

    def check_reported_term(self, name: str, term: int) -> list[str]:
        """Record a term that a voter reported, and check that it did not decrease."""
        before = self.reported.get(name, 0)
        self.reported[name] = max(before, term)
        return [f"{name} went back from term {before} to term {term}"] if term < before else []

    def check_stored_vote(self, name: str, vote: Vote) -> list[str]:
        """Check the vote on a disk after a power cut, before its voter restarts."""
        problems = []
        before = self.stored.get(name, Vote(0, None))
        self.stored[name] = vote
        if vote.term < max(before.term, self.reported.get(name, 0)):
            problems.append(
                f"{name} reached term {max(before.term, self.reported.get(name, 0))}, but its disk has {vote.term}"
            )
        if vote.term == before.term and before.voted_for not in (None, vote.voted_for):
            problems.append(f"{name} voted for {before.voted_for} and for {vote.voted_for} in term {vote.term}")
        return problems

    def leaders_without_majority(self, names: list[str]) -> list[str]:
        """Report leaders whose votes are not on a majority of the disks. Call this after a power cut of all."""
        problems = []
        for term, leader in self.leaders.items():
            for_it = [name for name in names if self._may_have_voted(name, term, leader)]
            if len(for_it) <= len(names) // 2:
                problems.append(
                    f"{leader} led term {term} but only {for_it} of {names} stored a vote for it or a later term"
                )
        return problems

    def _may_have_voted(self, name: str, term: int, leader: str) -> bool:
        vote = self.stored.get(name, Vote(0, None))
        return vote.term > term or (vote.term == term and vote.voted_for == leader)

"""The twenty-three hazards of the library: shown on it as it comes, and what holds them off on ours.

====  =============================================================  ==========================================
      the unmodified library (``shown.py``)                          ours
====  =============================================================  ==========================================
H1    a stranger's bytes are unpickled                               no pickle in a whole failover; strangers are
                                                                     not linked
H2    20 writes acknowledged, nothing synced                         a promise waits for the sync that covers it
H3    a kill during compaction loses the log; rot is read            killed at any operation; every flipped bit
H4    a re-sent batch cuts committed entries, then it votes          cut only at a conflict, never what is committed
H5    an unreadable snapshot: it serves an empty state               never taken for state; the one before, or refuse
H6    one that was away deposes a healthy leader                     it asks first, and nobody answers
H7    a cut-off leader leads for 30 s more                           one election timeout
H8    it reads its own old state meanwhile                           a read needs a commit begun after it
H9    told LEADER_CHANGED, and applied                               unknown; the key makes the retry the same
H10   no answer, ever                                                every proposal ends at its deadline
H11   150 divergent entries take 17 s                                a term at a time
H11b  a tail and 300 KB of lag: it never catches up                  it does
H12   one bad command stops the cluster                              it is refused, alike everywhere
H13   forks, or makes the snapshot inside the tick                   slices beside the traffic
H14   only the higher address dials, every 5 s                       both dial
H15   who says an address is that peer                               a proof comes first, one live link a peer
H16   one vote twice elects; acknowledgements have no term           votes are a set; answers name their question
H17   a voter that never comes up costs a failure                    it catches up before it counts
H18   a transfer that never arrived is a SUCCESS                     it resolves when the other leads
H19   a disk error is an exception like any other                    the node ends, the others go on
H20   the first slice replaces the good snapshot                     an unfinished snapshot does not exist
H21   an entry of 131,000 bytes raises in every follower             any size below the limit arrives
H22   3,000 notes restored in one message                            chunks, acknowledged one by one
====  =============================================================  ==========================================

Each hazard is shown in a process of its own: importing our package fills the library's seams for the
whole process. The right-hand column is tested in ``tests/consensus``; ``test_library.py`` there
says clearly when the installed library is not the one all this was studied on.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[2]

Fact = Any

SHOWN: dict[str, dict[str, Fact]] = {
    "H1": {"a_stranger_ran_code": True},
    "H2": {"acknowledged": 20, "syncs": 0},
    "H3": {"should_keep": 50, "kept": 2, "rot_is_read": True, "term_of_rotten_meta": 0, "offset_bytes": 4},
    "H4": {
        "committed": 11,
        "applied": 11,
        "end_after_resend": 5,
        "committed_after_resend": 5,
        "votes_for_one_that_lacks_committed_entries": True,
    },
    "H5": {"serves": True, "notes": ["after"]},
    "H6": {"healthy_leader_deposed": True},
    "H7": {"still_leader_s": lambda seconds: seconds > 25},
    "H8": {"acknowledged": True, "old_says_it_leads": True, "old_reads": []},
    "H9": {"told_leader_changed": True, "applied": ["once"]},
    "H10": {"answered_in_60_s": [], "answered_ever": [], "caught_up": 20},
    "H11": {"seconds": lambda seconds: seconds > 10},
    "H11b": {"behind_after_60_s": lambda entries: entries > 2000, "believes_in_the_right_leader": True},
    "H12": {"stuck": True, "later_write_answered": [], "errors_a_second": lambda count: count > 50},
    "H13": {"forks": 1, "made_in_the_tick": True},
    "H14": {"dials": {"low": False, "high": True}, "retry_s": 5.0},
    "H15": {"a_stranger_is_the_peer_it_says": True},
    "H16": {"voters": 5, "leads_with_two_real_votes": True, "commits_by_stale_acks": True},
    "H17": {"writes_with_three_of_three": True, "writes_with_one_down": False},
    "H18": {"told_success": True, "leads": False},
    "H19": {"disk_failed": 1, "goes_on_and_acknowledges": True},
    "H20": {"still_serializing": True, "good_snapshot_is_now": "slice 1 of 9"},
    "H21": {"followers_that_raised": 2},
    "H22": {"restored_in_one_message": 3000},
}
"""What is seen on the library: a value, or what must hold of it."""


def seen(hazard: str, scratch: Path) -> dict[str, Any]:
    """What ``shown.py`` reports, in a process without our package and with a fixed order of sets."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.hazards.shown", hazard.lower(), str(scratch)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


@pytest.mark.long
@pytest.mark.parametrize("hazard", SHOWN)
def test_the_unmodified_library_has_it(hazard: str, tmp_path: Path) -> None:
    facts = seen(hazard, tmp_path)
    for name, expected in SHOWN[hazard].items():
        holds = expected(facts[name]) if callable(expected) else facts[name] == expected
        assert holds, f"{hazard}: {name} is {facts[name]}"

"""The JSON of heartbeats and their responses."""

import json

import pytest

from ringraft.membership import wire
from ringraft.membership.base import Member, MemberState, Report
from ringraft.membership.pace import Advice
from ringraft.membership.table import Holder

REPORT = Report(
    "n1", "d", 3, ("voter",), ("h:1",), "0.9.0", {"cpu_percent": 1.5}, ({"id": 0},), True, 2, 7, "h:2", "n2"
)
MEMBER = Member("w1", MemberState.SUSPECT, 1, ("h:9",), ("worker",), 0.5, {"slots": 2}, ({"id": 1},), "0.9.0", "n1")
ANSWER = {
    "accepted": True,
    "known_incarnation": 1,
    "node_id": "n1",
    "view": "v",
    "members": [wire.member_fields(MEMBER)],
    "report": wire.report_fields(REPORT),
    "holder": {"address": "h:3", "silent_s": 2},
    "voters": ["h:1", "no address"],
    "hop_key": "c0ffee",
    "pace_s": 3,
    "lease_s": 9.0,
    "models_tag": "m",
    "of_a_later_release": 1,
}


def test_a_heartbeat_survives_json():
    body = json.loads(json.dumps(wire.heartbeat_body("c", REPORT, None, [(REPORT, 1.5)])))
    assert wire.parse_heartbeat(body) == wire.Heartbeat("c", REPORT, None, ((REPORT, 1.5),))


def test_an_answer_is_read_without_its_unknown_fields_and_hides_its_key():
    answer = wire.parse_answer(json.loads(json.dumps(ANSWER)))
    assert (answer.members, answer.report, answer.holder) == ((MEMBER,), REPORT, Holder("h:3", 2.0))
    assert (answer.voters, answer.advice, answer.hop_key) == (("h:1",), Advice(3.0, 9.0, "m"), "c0ffee")
    assert "c0ffee" not in repr(answer)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("members", ANSWER["members"] * (wire.MEMBERS_MAX + 1)),
        ("members", [ANSWER["members"][0] | {"state": "asleep"}]),
        ("report", ANSWER["report"] | {"gpus": [{}] * (wire.GPUS_MAX + 1)}),
        ("report", ANSWER["report"] | {"resources": dict.fromkeys(map(str, range(wire.RESOURCES_MAX + 1)))}),
        ("leader_url", "x" * (wire.TEXT_MAX + 1)),
        ("term", 2**53),
        ("pace_s", float("nan")),
        ("lease_s", -1),
    ],
    ids=lambda value: str(value)[:12],
)
def test_an_answer_beyond_a_limit_is_refused_by_field(name, value):
    with pytest.raises(wire.BadHeartbeat, match=name):
        wire.parse_answer(ANSWER | {name: value})

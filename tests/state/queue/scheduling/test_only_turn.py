"""A claim without a choice skips the fair queue. Voters of other releases do not, so both must decide the same."""

import random

import pytest

from ringraft.state.commands import Add, Claim, Complete, Release
from ringraft.state.legacy import claims as legacy_claims
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, COMMAND_VERSION, Command, Entry, Epoch, NewItem
from ringraft.state.queue.decide import claim
from ringraft.state.queue.scheduling.fair_share import only_turn

NODES = ("w1", "w2")


def history(version):
    rng, machine, held, seen = random.Random(1), StateMachine(strict=True, version=version), [], []
    for index in range(1, 600):
        draw = rng.random()
        if draw < 0.3:
            target = rng.choice((None, None, *NODES))
            new = NewItem(rng.choice("aab"), b"\x80", priority=rng.choice((10, 50)), target_node=target)
            op = Add(new, rng.choice(("", "ann")) if version > BASELINE else "")
        elif draw < 0.7 or not held:
            op = Claim(rng.choice(NODES), rng.choice((None, ("a",), ("b",))), 1, None, None)
        else:
            op = rng.choice((Complete, Complete, Release))(*held.pop(0))
        applied = machine.apply(index, Entry(index, index, Epoch(0, 0), (Command(op),)))
        if isinstance(op, Claim):
            held += zip(applied.outcomes[0].value["claimed"], applied.outcomes[0].value["tokens"], strict=True)
        seen.append((applied, machine.digest()))
    return seen


@pytest.mark.parametrize("version", [BASELINE, 12, COMMAND_VERSION])
def test_the_only_turn_is_what_the_fair_queue_would_grant(monkeypatch, version):
    module, turns = claim if version == COMMAND_VERSION else legacy_claims, []
    monkeypatch.setattr(module, "only_turn", lambda *asked: turns.append(only_turn(*asked)) or turns[-1])
    quick = history(version)
    monkeypatch.setattr(module, "only_turn", lambda *_: None)
    assert quick == history(version)
    assert None in turns and any(turns) == (version > BASELINE)

"""The names by which tournaments and gauntlets take and show models."""

import pytest

from tests.api.training import test_rollback
from tests.api.training.experiments import HEX, A, B, C, generation

run = test_rollback.run


async def names_in(run, kind, **fields):
    started = await run.post(f"/{kind}/start", **HEX, **fields)
    return (await run.get(f"/{kind}/status?id={started['id']}"))["agent_names"]


async def test_a_tournament_takes_every_name_that_it_shows(run):
    await generation(run.api, "main", A)
    await run.post("/elo/name", config="hex5", agent=B, name="strong v2.json")
    names = await names_in(run, "tournament", agents=["hex5:main@1@800", "strong v2.json", "strong v2.json@8", C])
    assert names == {f"{A}@800": "hex5_2p:main@1@800", B: "strong v2.json", f"{B}@8": "strong v2.json@8"}
    assert await names_in(run, "tournament", agents=list(names.values())) == names
    assert await names_in(run, "gauntlet", candidate="strong v2.json", opponents=["random"]) == {B: "strong v2.json"}


@pytest.mark.parametrize(
    ("agent", "words"),
    [
        ("weak@800", "did you mean 'weak.json'"),
        ("big.pt", 'ringraft elo name hex5_2p "$(ringraft data put big.pt)" big.pt'),
        ("big.pt@800", "data put big.pt)"),
        ("my $net", "data put 'my $net')"),
        ("randm", "did you mean 'random'"),
        ("other@3", "names no run"),
        ("two\nlines", "not an agent"),
        ("@", "not an agent"),
        ("random@x", "not an agent"),
    ],
)
async def test_an_unknown_name_is_refused_with_what_to_type(run, agent, words):
    await run.post("/elo/name", config="hex5", agent=A, name="weak.json")
    status, problem, _ = await run.api.post("/tournament/start", HEX | {"agents": [agent, "weak.json"]})
    assert status == 422 and words in problem["detail"]


async def test_a_game_whose_agents_are_unknown_gets_no_free_text(run):
    await run.post("/nodes/register", node_id="own", incarnation=1, roles=["worker"], games={"tournament": ["mine"]})
    await run.post("/tournament/start", board_type="mine", agents=["a", "b"])
    status, problem, _ = await run.api.post("/tournament/start", {"board_type": "mine", "agents": ["a", "b c"]})
    assert status == 422 and "'b c' is not an agent" in problem["detail"]
    assert [fault["pointer"] for fault in problem["errors"]] == ["/agents/1"]

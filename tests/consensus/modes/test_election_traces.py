"""Replays readable traces of lease elections. The inputs are faults and Raft leaders; the outputs are messages."""

from pathlib import Path

import pytest

from tests.consensus.modes.kit import World

FILES = sorted((Path(__file__).parents[2] / "testdata" / "election").glob("*.txt"))


def play(text: str) -> str:
    """Run a trace and return it with fresh output. In each block, commands precede ``----`` and output follows it."""
    world: World | None = None
    blocks = []
    comment = ""
    for block in text.strip().split("\n\n"):
        if block.startswith("#"):
            comment = block
            continue
        commands = block.partition("\n----")[0]
        for command in commands.splitlines():
            verb, *words = command.split()
            if verb == "cluster":
                world = World({name: int(priority) for name, _, priority in (w.partition("=") for w in words)})
                for machine in world.machines.values():
                    machine.start()
                continue
            assert world is not None, "a trace begins with its cluster"
            act(world, verb, words)
        assert world is not None
        holders = ", ".join(f"{name} {epoch}" for name, epoch in world.holders().items())
        output = [*world.lines, f"holding: {holders or 'nobody'}"]
        world.lines.clear()
        blocks.append("\n".join([commands, "----", *output]))
    return "\n\n".join([comment, *blocks] if comment else blocks) + "\n"


def act(world: World, verb: str, words: list[str]) -> None:
    match verb, words:
        case "log", [leader_id, *names]:
            world.set_raft_leader(None if leader_id == "-" else leader_id, names or None)
        case "run", [seconds]:
            world.run(float(seconds))
        case "kill", [name]:
            world.kill(name)
        case "start", [name]:
            world.machines[name].start()
        case "cut", [name]:
            world.cut |= {frozenset((name, other)) for other in world.machines if other != name}
        case "heal", []:
            world.cut.clear()
        case (("able" | "unable"), [name]):
            world.machines[name].is_eligible = verb == "able"
        case "keep-the-log", []:
            world.transfers_leadership = False
        case "forget", [name]:
            world.machines[name].stored = world.machines[name].stored._replace(epoch=0, holder="")
            world.machines[name].may_vote = False
        case "admit", [name]:
            world.machines[name].may_vote = True
        case _:
            raise AssertionError(f"{verb} {words} is not a trace command")


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_trace_matches_its_recorded_output(path: Path, request: pytest.FixtureRequest) -> None:
    again = play(path.read_text())
    if request.config.getoption("--rewrite"):
        path.write_text(again)
    assert again == path.read_text()


def test_there_are_traces() -> None:
    assert len(FILES) >= 8

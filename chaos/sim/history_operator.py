"""An operator who imports, excludes, forks, restores and deletes at random. No client notices, as no item is added."""

from __future__ import annotations

import random

from chaos.sim.plan import Plan
from ringraft.run_key import RunKey
from ringraft.state import commands as ops
from ringraft.state.records import Selection
from ringraft.state.tables import Tables
from ringraft.state.training import deletions, generations

GAME, VARIANT = "history", "history_2p"
ADVANCES = 40
"""A deletion bars its runs, so its steps are drawn more often than all other commands together."""


def has_history_operator(plan: Plan) -> bool:
    return plan.seed % 20 == 14


def history_command(rng: random.Random, tables: Tables) -> ops.Op:
    """A command that often takes effect, because it names datasets and generations that exist."""
    known = [VARIANT, *sorted(key for key in tables.datasets if key.startswith(VARIANT))]
    key, other = rng.choice(known), rng.choice((rng.choice(known), RunKey.join(VARIANT, f"e{rng.randrange(30)}")))
    name, number = RunKey.of(key).name, rng.choice(generations.numbers(tables, key) or [1])
    node, model, state = rng.choice("xyz"), rng.randbytes(32), (rng.randbytes(32),)
    played = tuple((0, 2, 10, ((rng.randbytes(32), 9),)) for _ in range(rng.randint(1, 4)))
    origins = (("", node, b"", number, 1),) * len(played)
    version = tables.games[GAME].version if GAME in tables.games else 0
    whole_game = tuple(sorted(deletions.keys_of_game(tables, GAME)))
    unfinished = [number for number, deletion in tables.deletions.items() if not deletion.is_done]
    commands = (
        *[ops.ImportGames(VARIANT, name, rng.randbytes(32), items=played, origins=origins)] * 2,
        *[ops.ImportGames(VARIANT, name, rng.randbytes(32), models=(model,), best=model, state=state)] * 2,
        *[ops.Fork(other, key, number, rng.choice(("", "", key)))] * 2,
        ops.SetGamesFrom(other, key),
        ops.SetGamesFrom(key, ""),
        ops.ExcludeGames(key, rng.choice((Selection(node=node), Selection(generations=(number, number))))),
        ops.IncludeGames(key, rng.choice((Selection(node=node), Selection(generations=(0, number))))),
        rng.choice((ops.DistrustNode(node, rng.choice((0, tables.wall_ms))), ops.TrustNode(node))),
        ops.RollBack(key, number, rng.random() < 0.3),
        ops.DeleteDataset(other),
        rng.choice((ops.DeleteRuns((key, other)), ops.DeleteRuns((other,)), ops.DeleteRuns(whole_game, GAME))),
        *[ops.AdvanceDeletion(number) for number in unfinished[:1]] * ADVANCES,
        ops.AddGame(GAME, rng.randbytes(32), ("random",), (), b"\x80", has_state=True),
        ops.RestoreGame(GAME, max(1, version + rng.randint(-2, 1))),
    )
    return rng.choice(commands)

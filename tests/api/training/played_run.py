"""A run on an in-process node whose generations have ratings, losses, statistics and games."""

import json

from tests.api.finishing import finish, ok
from tests.api.training import experiments

MODELS = (experiments.A, experiments.B, experiments.C)


async def play_run(api, directory, player="White"):
    """Generation N plays games of 40 + N moves. ``num_games`` changes before the third, which collapses."""
    loop = await ok(api.post("/loop/start", experiments.HEX | {"endless": True, "num_games": 77}))
    await ok(api.post("/loop/pause", {"id": loop["id"]}))
    for number, (model, wins, loss) in enumerate(zip(MODELS, (20, 36, 8), (2, 1, 900), strict=True), 1):
        if number == 3:
            await ok(api.post("/loop/set", {"id": loop["id"], "num_games": 88}))
        await finish(api, {"work_type": "training", "config": experiments.HEX}, result={"model": model, "loss": loss})
        await ok(api.post("/models", {"config": "hex5", "model": model}))
        await experiments.games(api, f"{model}@8", "random", wins, 40 - wins)
        moves = [{"board": [row, "..<"], "value": at / 4} for at, row in enumerate(("...", "X..", "XO."))]
        game = {"players": [f"net {number}", player], "result": "B+1", "style": "go", "moves": moves}
        path = directory / f"games-{number}"
        size = path.write_text(json.dumps(game))
        stored = await api.node.files.keep(path)
        await finish(
            api,
            {"work_type": "selfplay", "config": experiments.HEX | {"model": model}},
            result={"games": 10, "sha256": model[:-1] + "0", "stats": {"moves": 40 + number}},
            artifacts=[{"name": "games.viewer.jsonl", "sha256": stored.sha256, "bytes": size}],
        )

"""``ringraft delete``, ``game delete`` and ``data usage`` against an in-process node."""

import asyncio
import json
from pathlib import Path

from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import finish, ok
from tests.api.training.experiments import HEX, A, B, C, generation
from tests.wording import Naming


async def test_runs_and_a_game_are_deleted_only_with_a_confirmation(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:

        def run(*words):
            return asyncio.to_thread(run_at, node.url, *words)

        async def left():
            return sorted(row["run"] for row in json.loads((await run("data", "usage", "--json"))[1])["items"])

        model = node.files.store.put([bytes(2048)], 2048, "model").sha256
        for name, best in (("a", model), ("b", A), ("c", B)):
            await generation(api, name, best)
        await ok(api.post("/models", {"config": "hex5_3p:a", "model": C}))
        assert (await run("data", "usage"))[1].splitlines()[1] == Naming("hex5_2p:a", "2 KiB")
        _, stdout, stderr = await run("delete", "hex5:a", "hex5:b", "--dry-run")
        assert stdout == Naming("would delete hex5_2p:a", "hex5_2p:b", "2 KiB") and stderr == Naming("hex5_3p:a")
        code, _, stderr = await run("delete", "hex5:a")
        assert (code, stderr) == (2, Naming("--yes")) and len(await left()) == 4
        assert (await run("delete", "hex5", "--yes"))[0] == 4, "a game's name is only its run without a name"
        assert (await run("delete", "hex5:a", "hex5:b", "--all-variants", "--yes"))[0] == 0
        assert await left() == ["hex5_2p:c"]
        assert (await run("delete", "hex5:a"))[:2] == (0, Naming("already deleted"))
        assert (await run("game", "delete", "hex5", "--yes"))[1] == Naming("hex5_2p:c")
        assert await left() == []


async def test_a_groups_files_are_deleted_but_not_an_upload_and_a_deleted_parents_model_downloads(run_at, tmp_path):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:

        def run(*words):
            return asyncio.to_thread(run_at, node.url, *words)

        (tmp_path / "mine").write_bytes(bytes(1024))
        upload = (await run("data", "put", str(tmp_path / "mine")))[1].strip()
        output = node.files.store.put([bytes(2048)], 2048, "output").sha256
        artifacts = [{"name": sha256, "sha256": sha256} for sha256 in (upload, output)]
        await finish(api, {"work_type": "job", "group": "sweep"}, result={}, artifacts=artifacts)
        assert (await run("data", "usage"))[1:] == (Naming("sweep", "16 KiB"), Naming("ringraft delete --group sweep"))
        assert (await run("delete", "hex5:a", "--group", "sweep"))[0] == 2
        stdout = (await run("delete", "--group", "sweep", "--yes"))[1]
        assert stdout == Naming(
            "files of the group sweep", "1 KiB stay for uploads", "2 KiB in 1 file (8 KiB on disk) will"
        )
        assert (await run("delete", "--group", "sweep"))[1] == Naming("files of the group sweep are already deleted")
        assert (await run("model", "promote", "hex5:trial", output[:12]))[2] == Naming("work show ID --json")

        await generation(api, "a", upload)
        loop = await ok(api.post("/loop/start", HEX | {"name": "fork", "from": "hex5:a@1", "endless": True}))
        await run("delete", "hex5:a", "--yes")
        name = (await ok(api.get(f"/loop/status?id={loop['id']}")))["forked_from"]
        code, stdout, stderr = await run("model", "download", name, "--to", str(tmp_path / "got"), "--info")
        assert code == 0 and "~deleted-" in name, stderr
        assert await asyncio.to_thread(Path(stdout.strip()).read_bytes) == bytes(1024)

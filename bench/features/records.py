"""The command's start, imports, and lists that must stay quick in a large cluster."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench.features.case import Ways, case
from bench.features.rig import Rig
from bench.imports import make_games
from ringraft.base import pgn
from ringraft.client.items import Items

ROOT: Final = Path(__file__).parents[2]
PLIES: Final = 100
GAME_FILE_BYTES: Final = 20_000
OVERVIEW: Final = (
    "/health",
    "/training/configs",
    "/work/failures?span_s=86400&limit=5",
    "/work/status",
    "/metrics/history?span_s=21600",
    "/campaigns?limit=1000",
    "/problems",
)
WORK_PAGE: Final = ("/health", "/work/search?fold=true&limit=50", "/work/status")
HEALTH: Final = "as many requests for /health"


@case((1, 5), "starts", "python -m ringraft --help")
def script(rig: Rig, size: int) -> Ways:
    def repeated(*command: object) -> Callable[[], object]:
        return lambda: [rig.run(*command, "--help") for _ in range(size)]

    venv = f"RINGRAFT_VENV={os.environ.get('RINGRAFT_VENV', '')}"
    rig.run("env", venv, ROOT / "bin/ringraft", "--version")  # It may have to build the environment.
    return Ways(repeated(sys.executable, "-m", "ringraft"), command=repeated("env", venv, ROOT / "bin/ringraft"))


@case((1000, 20_000), "games", "reading their tags and moves")
def elo_import(rig: Rig, size: int) -> Ways:
    file = rig.inputs / "games.pgn"
    file.write_text("".join(make_games(size, PLIES)))
    return Ways(
        lambda: sum(1 for _ in pgn.read(pgn.decode([file.read_bytes()]))),
        command=lambda: rig.ringraft("elo", "import", f"chess{secrets.token_hex(4)}_2p", file),
    )


def _write_games(rig: Rig, count: int) -> None:
    for number in range(count):
        (rig.inputs / f"{number}.games").write_bytes(os.urandom(GAME_FILE_BYTES))


def _import_games(rig: Rig, count: int) -> None:
    rig.ringraft("dataset", "import", f"hex8:{rig.new_name()}", rig.inputs, "--games", count)


@case((20, 1000), "files", "tar, to pack and unpack them")
def dataset_import(rig: Rig, size: int) -> Ways:
    return Ways(
        lambda: rig.run("sh", "-c", 'tar -cf - -C "$0" . | tar -xf -', rig.inputs),
        command=lambda: _import_games(rig, size),
        before=lambda: _write_games(rig, size),
    )


def _stat_all(rig: Rig, count: int) -> Callable[[], object]:
    """Give the voter at least ``count`` files, and return a step that lists all with their sizes."""

    def list_files() -> list[bytes]:
        directory = rig.nodes.voters[0].directory / "files"
        return rig.run("find", directory, "-type", "f", "-name", "?" * 64, "-printf", r"%f %s\n").splitlines()

    if (lacking := count - len(list_files())) > 0:
        _write_games(rig, lacking)
        _import_games(rig, lacking)
    return list_files


@case((200, 2000), "files", "find, with their sizes")
def data_list(rig: Rig, size: int) -> Ways:
    return Ways(_stat_all(rig, size), command=lambda: rig.ringraft("data", "list"))


@case((200, 2000), "files", "find, with their sizes")
def data_usage(rig: Rig, size: int) -> Ways:
    return Ways(
        _stat_all(rig, size),
        command=lambda: rig.ringraft("data", "usage"),
        http=lambda: rig.curl(f"{rig.url}/data/usage?recount=true"),
    )


def _fill_queue(rig: Rig, count: int) -> None:
    """Give the queue ``count`` waiting items. They stay, so the cases that need them come last."""
    waiting = rig.queue.wait_for(rig.queue.client.get("/work/status"))["by_status"]["PENDING"]
    if waiting < count:
        rig.queue.add_many("waiting", [{}] * (count - waiting))


def _requests(rig: Rig, paths: Sequence[str]) -> Callable[[], object]:
    return lambda: rig.curl(*(rig.url + path for path in paths))


@case((10_000, 100_000), "items", "work show")
def list_running(rig: Rig, size: int) -> Ways:
    _fill_queue(rig, size)
    [work_id] = rig.queue.run(["sleep", "3600"]).work_ids
    rig.cleanup.callback(rig.queue.cancel, work_id)
    return Ways(
        lambda: rig.ringraft("work", "show", work_id),
        command=lambda: rig.ringraft("work", "list", "--state", "running"),
        python=lambda: rig.queue.wait_for(Items(rig.queue.client).all(state="RUNNING")),
    )


@case((10_000, 100_000), "items", HEALTH)
def overview_page(rig: Rig, size: int) -> Ways:
    _fill_queue(rig, size)
    return Ways(_requests(rig, ["/health"] * len(OVERVIEW)), http=_requests(rig, OVERVIEW))


@case((10_000, 100_000), "items", HEALTH)
def work_page(rig: Rig, size: int) -> Ways:
    _fill_queue(rig, size)
    return Ways(_requests(rig, ["/health"] * len(WORK_PAGE)), http=_requests(rig, WORK_PAGE))

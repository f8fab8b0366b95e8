"""The installed PySyncObj is the reviewed version, and it never uses pickle."""

import hashlib
import pickle
import socket
from pathlib import Path

import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.serializer
import pysyncobj.syncobj
import pytest

from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core import log
from ringraft.consensus.core.pysyncobj_adapter import REVIEWED_SOURCE
from tests.consensus.raft_kit import cluster, run


def test_installed_pysyncobj_is_the_reviewed_version() -> None:
    modules = sorted(Path(pysyncobj.__file__).parent.glob("*.py"))
    lines = (f"{module.name} {hashlib.sha256(module.read_bytes()).hexdigest()}\n" for module in modules)
    assert hashlib.sha256("".join(lines).encode()).hexdigest() == REVIEWED_SOURCE, (
        "pysyncobj is not the source of version 0.3.17, of which consensus/core/log.py replaces private methods. "
        "Install pysyncobj==0.3.17, or compare each replaced method with the new source and then change REVIEWED_SOURCE"
    )


def test_every_replaced_method_exists_in_the_library() -> None:
    source = Path(log.__file__).read_text()
    names = {line.split("(")[0].split("def ")[1] for line in source.splitlines() if "def _SyncObj__" in line}
    assert names, "the private methods are replaced under their mangled names"
    assert [name for name in sorted(names) if not hasattr(pysyncobj.syncobj.SyncObj, name)] == []


def test_a_whole_failover_with_snapshots_runs_without_pickle(monkeypatch: pytest.MonkeyPatch) -> None:
    def never(*_: object, **__: object) -> None:
        raise AssertionError("pickle was called")

    for module in (pickle, pysyncobj.pickle):
        for name in ("loads", "dumps", "load", "dump"):
            monkeypatch.setattr(module, name, never)
    monkeypatch.setattr(pysyncobj.journal, "loads", never)
    monkeypatch.setattr(pysyncobj.journal, "dumps", never)

    async def scenario() -> None:
        async with cluster(3, config=RaftConfig(snapshot_entries=30)) as c:
            for number in range(100):
                await c.write(f"w{number}")
            victim = await c.leader()
            c.kill(victim)
            for number in range(100, 200):
                await c.write(f"w{number}")
            await c.start(victim)
            assert await c.converged() == [f"w{number}" for number in range(200)]

    run(scenario())


def test_pysyncobj_pickle_module_is_replaced() -> None:
    assert pysyncobj.syncobj.pickle is pysyncobj.serializer.pickle
    assert pysyncobj.syncobj.pickle is not pysyncobj.pickle


def test_the_library_leaves_the_socket_module_working() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes((127, 0, 0, 1))) == "127.0.0.1"

"""Runs commands and a steady write load, for the tests of backup and recovery."""

from __future__ import annotations

import subprocess
import threading

from tests import forking
from tests.integration.cluster import Cluster


def ringraft(*words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = forking.run("ringraft", *words)
    assert done.returncode == code, (done.returncode, done.stdout, done.stderr)
    assert "Traceback" not in done.stderr
    return done


def address(cluster: Cluster, name: str) -> str:
    return cluster.nodes[name].url.removeprefix("http://")


class Load:
    """A background load that adds items and completes every third one. It records the acknowledged work ids."""

    def __init__(self, cluster: Cluster, work_type: str) -> None:
        self.added: list[str] = []
        self.completed: list[str] = []
        self._cluster, self._work_type = cluster, work_type
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.is_set():
            self.added.append(self._cluster.add(work_type=self._work_type))
            if len(self.added) % 3 == 0:
                (item,) = self._cluster.claim(self._work_type)
                body = {"work_id": item["work_id"], "token": item["lease"]["token"], "result": {"n": 1}}
                self._cluster.post("n1", "/work/complete", body).ok()
                self.completed.append(item["work_id"])

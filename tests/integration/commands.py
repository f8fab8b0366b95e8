"""Runs commands against a test cluster that has a secret."""

import json
import shutil

from tests import forking

SECRET = "s" * 32
SECURED = {"RINGRAFT_AUTH__SECRET": SECRET}


def cli(cluster, *words):
    addresses = ",".join(node.url for name, node in cluster.nodes.items() if name.startswith("n"))
    environment = forking.clean_environment() | {"RINGRAFT_ADDR": addresses, "RINGRAFT_TOKEN": SECRET}
    return forking.run("ringraft", *map(str, words), environment=environment)


def answer(cluster, *words, code=0):
    ran = cli(cluster, *words, "--json")
    assert ran.returncode == code, ran.stderr
    return json.loads(ran.stdout)


def restore(cluster, backup, *words):
    """Erase every data directory, and start the voters from the backup."""
    cluster.close()
    for name in cluster.nodes:
        shutil.rmtree(cluster.directory / name, ignore_errors=True)
    cluster.nodes.pop("w1", None)
    place = lambda name: ("--data-dir", cluster.directory / name, "--node-id", name, "--peers", cluster.peers)  # noqa: E731
    runs = [cli(cluster, "backup", "restore", backup, *place(name), *words) for name in cluster.nodes]
    assert [ran.returncode for ran in runs] == [0] * len(runs), runs[0].stderr
    cluster.start()
    return runs[0].stderr

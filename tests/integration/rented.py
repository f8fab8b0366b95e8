"""A cluster with a pool, and the providers that it can rent from."""

import contextlib

import yaml

from chaos.providers.server import stand_in
from tests.integration.loops import SECRET, SECURED, Loops
from tests.pools.providers.slurm_site import LOGIN, slurm_site
from tests.waiting import eventually

WAIT_S = 600
WORKER = {"allow_code": True, "slots": 1, "memory_percent_max": None}
RESUMABLE = """\
saved="$RINGRAFT_CHECKPOINT_DIR/saved"
if [ -e "$saved" ]; then echo "resumed with $(cat "$saved")"; exit; fi
trap 'sleep 1; echo "the state at the warning" > "$saved"; exit 143' TERM
echo started
while :; do sleep 0.2; done
"""


class Pools(Loops):
    def add_pool(self, **fields):
        path = self.directory / "pool.yaml"
        path.write_text(
            yaml.safe_dump({"name": "cheap", "machines_max": 2, "idle_s": 5, "start_within_s": 1, **fields})
        )
        self.cli("pool", "add", str(path))

    def pool(self):
        return self.get(self.leader(), "/pools/cheap").ok()

    def running(self):
        return {one["node_id"] for one in self.pool()["machines"] if one["state"] == "running"}

    def gpus(self):
        running, machines = self.running(), self.get(self.leader(), "/machines").ok()["items"]
        return [gpu["name"] for one in machines if one["node_id"] in running for gpu in one["gpus"]]

    def generation(self, loop):
        return self.until(loop, lambda report: True)["generation"]


@contextlib.contextmanager
def cluster_of(directory, *flags, voters=3, environment=None):
    cluster = Pools(directory, *flags, voters=voters, environment=SECURED | (environment or {}))
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        yield cluster.start()
    except BaseException:
        print(cluster.cli("pool", "show", "cheap").stdout)
        for path in sorted(directory.rglob("output.log")):
            print(path, path.read_text()[-2000:])
        raise
    finally:
        cluster.close()


def wait_for(condition):
    """These waits are long, so they poll slowly."""
    return eventually(condition, WAIT_S, poll_s=1)


class Rented:
    """What a test needs to know of a stand-in."""

    def __init__(self, server):
        self.market, self.flags, self.environment = server.market, server.flags, {}
        self.fields = {"provider": server.provider, "gpu": "RTX 4090", "price_max_per_hour": 0.45, "image": "any"}
        self.theirs = self.market.rent("another's")

    def labels(self):
        assert self.theirs.id in self.market.rentals
        return [one.label for one in list(self.market.rentals.values()) if one is not self.theirs]

    def ever(self):
        return [one.label for one in self.market.history if one is not self.theirs]

    def take_away(self, node_id):
        self.market.remove(next(one for one in self.market.history if one.label.endswith(node_id)))


class Allocated:
    """The same of Slurm."""

    def __init__(self, site):
        self.site, self.flags, self.environment = site, [], site.environment
        self.fields = {"provider": "slurm", "slurm": {"ssh": LOGIN}}
        site.run("sbatch", "--job-name=theirs", "--output=/dev/null", "--wrap=sleep 3000")

    def labels(self, *options):
        names = self.site.run("squeue", "--noheader", "--format=%j", *options).split()
        names.remove("theirs")
        return names

    def ever(self):
        return self.labels("--states=all")

    def take_away(self, node_id):
        self.site.run("scancel", f"--name={next(name for name in self.labels() if name.endswith(node_id))}")


@contextlib.contextmanager
def provider_of(name, directory, releases):
    if name == "slurm":
        with slurm_site() as site:
            yield Allocated(site)
    else:
        with stand_in(name, directory / "provider") as server:
            (server.market.directory / "shared").mkdir(parents=True)
            (server.market.directory / "shared" / "releases").symlink_to(releases)
            yield Rented(server)

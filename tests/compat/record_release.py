"""Runs a release and records its stored data and public names, which ``test_release.py`` then checks.

    cd CHECKOUT_OF_THE_RELEASE
    env -i PATH=/usr/bin:/bin HOME="$HOME" LANG=C.UTF-8 PYTHONPATH=. \\
        "$(which python)" PATH/TO/record_release.py PATH/TO/compat/COMMIT

``data.tar.xz`` gets the data directories of a voter and a worker as ``kill -9`` left them, that of a worker that ran
users' code, that of a worker that joined with a token, a backup, and the objects of a second cluster's bucket.
It needs SeaweedFS.
``expected.json`` gets what the release read from them, and ``names.json`` its public names.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import receiver
from public_names import metric_names, public_names

from chaos.live import object_store
from chaos.providers.server import stand_in
from ringraft.base.clock import SystemClock
from ringraft.client import SyncQueue
from ringraft.data.objects.bucket import Bucket
from ringraft.replica.offline_adds import LocalAdd, LocalAdds
from ringraft.rescue.backup import state_chunks
from ringraft.rescue.recover import StoppedNode
from ringraft.state.encoding.versions import KINDS
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION
from ringraft.state.queue.decide.reservations import REPLACED_KINDS
from ringraft.state.snapshot import FrozenState
from tests.integration.backup_kit import address, ringraft
from tests.integration.cluster import Cluster, Process
from tests.waiting import eventually

SECRET = "the-secret-of-the-recorded-cluster"
SETTINGS = {
    "auth.secret": SECRET, "queue.retention_s": 1, "queue.preempt_margin": 20, "queue.timers_per_entry": 1,
    "queue.quarantine_failures": 1, "queue.quarantine_nodes": 1, "campaign.populate_s": 0.2,
    "campaign.pending_high": 1, "campaign.pending_low": 0, "membership.peer_timeout_s": 600,
    "membership.startup_grace_s": 600, "data.copies": 1, "data.sync_s": 2, "campaign.listed_files_max": 100,
}  # fmt: skip
PROGRAM = """
import json, os, pathlib, sys, time
from ringraft.worker.task import artifact
while len(sys.argv) > 1 and not os.path.exists(sys.argv[1]):
    time.sleep(0.05)
made = pathlib.Path(os.environ["RINGRAFT_OUTPUT_DIR"], "made.txt")
made.write_text("an output file")
item = json.load(open(os.environ["RINGRAFT_ITEM_FILE"]))
result = {"variables": sorted(os.environ), "item": sorted(item)}
json.dump({"result": result, "artifacts": [] if sys.argv[1:] else [artifact(made)]},
          open(os.environ["RINGRAFT_RESULT_FILE"], "w"))
"""
RESUMABLE = """
import json, os, pathlib, time
saved = pathlib.Path(os.environ["RINGRAFT_CHECKPOINT_DIR"], "step.txt")
if not saved.exists():
    pathlib.Path(os.environ["RINGRAFT_OUTPUT_DIR"], "early.txt").write_text("before the checkpoint")
    saved.write_text("step 7")
    with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as metrics:
        print(json.dumps(dict(step=7, loss=0.5)), file=metrics)
    print("saved", flush=True)
    time.sleep(600)
print(json.dumps(dict(resumed=saved.read_text(), variables=sorted(os.environ))))
"""
LOOP = {"board_type": "nim", "generations": 2, "num_games": 20, "judge_games": 20, "final_games": 20, "seed": 1}
MODEL = b"the weights of a model"
HEX = {"board_type": "hex8", "num_players": 2}
GPU = {"gpus": [{"name": "RTX_5090"}]}
ITEMS = ("archived", "ran", "failed", "cancelled", "pending", "blocked", "later", "assigned", "running", "trained")
READS = (
    *(f"/work/item/{name}" for name in ITEMS), "/campaigns/games", "/models/hex8_2p", "/schedules/yearly",
    "/work/limits", "/work/shares", "/work/quarantine", "/data/pins", "/lease/locks", "/admin/tokens",
    "/elo/history?config=hex8_2p", "/games/nim", "/models/nim_2p", "/work/item/resumes",
    "/datasets/nim_2p", "/datasets/nim_2p:endless", "/datasets/nim_2p:endless/items", "/models/nim_2p:endless",
    "/games/nim/versions", "/models/nim_2p:folded/generations", "/datasets/nim_2p:folded",
    "/datasets/nim_2p:folded/items?excluded=true", "/datasets/nim_2p:folded/states", "/datasets/nim_2p:fork",
    "/models/nim_2p:fork/generations", "/elo/history?config=nim_2p", "/elo/history?config=square8_2p",
    "/datasets/hex8_2p:sealed", "/models/nim_2p:endless/details", "/models/nim_2p:endless/records?first=1&last=1",
    "/games/piles", "/elo/exclusions?config=hex8_2p", "/datasets/nim_2p:heir", "/models/nim_2p:heir",
    "/work/item/emptied", "/work/item/broke", "/work/item/broke.2", "/secrets",
)  # fmt: skip
OUTPUT_READS = ("/work/item/resumes/output", "/work/item/resumes/metrics", "/datasets/hex8_2p:sealed/items?end=3")
"""Reads of ``output.db`` and of a volume, which backups leave out."""
POOL = {"provider": "vast", "gpu": "RTX 4090", "price_max_per_hour": 0.45, "image": "any", "machines_min": 1,
        "machines_max": 1}  # fmt: skip
DEPENDENTS = 300
"""With one timer per entry, unblocking this many dependents is slow enough for the backup to get an ``AgendaRecord``.
"""


class Recording:
    def __init__(self, cluster):
        self.cluster = cluster

    def post(self, path, body=None, **options):
        answer = self.cluster.post("n1", path, body, **options)
        assert answer.status < 300, (path, answer.raw)
        return answer.body

    def get(self, path):
        return self.cluster.get("n1", path).ok()

    def add(self, name, work_type=None, **fields):
        self.post("/work/add", {"work_id": name, "work_type": work_type or name, **fields}, key=f"key-{name}")

    def register(self, node_id, work_types, **capabilities):
        body = {"node_id": node_id, "incarnation": 1, "roles": ["worker"], "work_types": work_types}
        self.post("/nodes/register", {**body, "capabilities": capabilities})

    def start(self, work_type, node_id="x1", **fields):
        (item,) = eventually(lambda: self.cluster.claim(work_type, node_id, lease_s=3600, **fields))
        lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        self.post("/work/start", lease)
        return lease

    def archive(self):
        eventually(lambda: '"configure"' in json.dumps(self.get("/raft/log")))
        self.add("archived")
        self.post("/work/complete", {**self.start("archived"), "result": {"text": "naïve ✓", "rate": 0.25}})
        eventually(lambda: not self.get("/work/items")["items"])
        self.post("/admin/config", {"queue.retention_s": 86_400})

    def command(self, command, *words):
        ringraft(*command.split(), "--addr", address(self.cluster, "n1"), "--token", SECRET, *words)

    def users_code(self, directory, flags):
        """Leave a game with a finished loop, a loop that waits for its gate, and a command with a checkpoint."""
        self.cluster.worker("w2", *flags, "--set", "worker.allow_code=true", "--set", "worker.slots=2")
        ringraft("game", "init", str(directory / "nim"))
        self.command("game add", str(directory / "nim"))
        (directory / "nim" / "notes.txt").write_text("This file makes a second version.")
        self.command("game add", str(directory / "nim"))
        folded = self.folded_loop()
        self.deleted_run()
        finished = self.post("/loop/start", LOOP)["id"]
        eventually(lambda: self.get(f"/loop/status?id={finished}")["state"] == "done")
        endless = self.endless_loop()
        self.bad_workers()
        self.post("/work/types/evaluation/pause")
        halfway = self.post("/loop/start", {**LOOP, "seed": 2})["id"]
        eventually(lambda: self.get(f"/loop/status?id={halfway}").get("step") == "promote")
        run = ("run", "--id", "resumes", "--grace-s", "5", "--workdir", str(directory / "nim"))
        self.command(*run, "--", "python3", "-c", RESUMABLE)
        eventually(lambda: b"saved" in self.cluster.get("n1", "/work/item/resumes/log").raw)
        self.cluster.nodes["w2"].terminate()
        return {"finished loop": finished, "halfway loop": halfway, "endless loop": endless, "folded loop": folded}

    def folded_loop(self):
        """Leave an experiment whose items are folded and which was rolled back, and a fork of it."""
        self.post("/admin/config", {"queue.retention_s": 1, "archive.fold_after_s": 1})
        loop = self.post("/loop/start", {**LOOP, "name": "folded", "generations": 3})["id"]
        eventually(lambda: self.get(f"/loop/status?id={loop}")["state"] == "done")
        eventually(lambda: not self.get("/work/items")["items"])

        def is_folded():
            rows = self.get("/work/history?limit=1000&state=COMPLETED")["items"]
            return not any(one["work_type"] in ("selfplay", "evaluation") for one in rows)

        eventually(is_folded)
        # Nothing more is folded, however old the recording gets.
        self.post("/admin/config", {"queue.retention_s": 86_400, "archive.fold_after_s": 0})
        fork = self.post("/loop/start", {**LOOP, "name": "fork", "from": "nim:folded@2", "generations": 1})["id"]
        eventually(lambda: self.get(f"/loop/status?id={fork}")["state"] == "done")
        self.post("/models/nim_2p:folded/rollback", {"to": 1})
        self.post("/datasets/nim_2p:folded/exclude", {"generations": [0, 0]})
        return loop

    def deleted_run(self):
        """Leave a deleted run, and its fork with a milestone."""
        for settings in ({"name": "gone"}, {"name": "heir", "from": "nim:gone@2", "generations": 6}):
            loop = self.post("/loop/start", {**LOOP, **settings})["id"]
            eventually(lambda loop=loop: self.get(f"/loop/status?id={loop}")["state"] == "done", timeout_s=600)
        eventually(lambda: self.post("/training/delete", {"runs": ["nim:gone"]})["status"] == "deleted")

    def deleted_files_and_reruns(self):
        """Leave a group whose files are deleted, a user's upload, and the rerun of an item that had left a file."""
        model = hashlib.sha256(MODEL).hexdigest()
        self.post("/data/uploads", {"sha256": model})
        self.add("emptied", group="emptied")
        made = [{"name": "made.pt", "sha256": model, "bytes": len(MODEL)}]
        self.post("/work/complete", {**self.start("emptied"), "artifacts": made})
        eventually(lambda: self.post("/training/delete", {"groups": ["emptied"]})["status"] == "deleted")
        self.add("broke", max_attempts=1)
        lease = self.start("broke")
        self.post("/work/checkpoint", {**lease, "progress": {"step": 3}, "partial_artifacts": made})
        self.post("/work/fail", {**lease, "error": "exit code 1"})
        self.add("broke.2", "broke", rerun_of={"work_id": "broke", "resume": True})

    def reserved_worker(self):
        """Leave a half-full worker that is reserved for a large item."""
        self.register("half-full", ["sized"], cpus=2)
        for number, cpus in enumerate((1, 2, 1)):
            self.add(f"sized-{number}", "sized", requirements={"cpus": cpus})
        self.start("sized", "half-full", capabilities={"cpus": 2})
        self.cluster.claim("sized", "half-full", capabilities={"cpus": 2})

    def sealed_games(self):
        """Leave a dataset whose older items are in a volume."""
        item = {"games": 2, "rows": 5, "files": [{"sha256": hashlib.sha256(MODEL).hexdigest(), "bytes": len(MODEL)}]}
        self.post("/datasets/hex8_2p:sealed/import", {"source": "ab" * 32, "items": [item] * 500})
        eventually(lambda: '"seal_games"' in json.dumps(self.get("/raft/log")))

    def bad_workers(self):
        """Leave a worker whose results are outliers, and one that is distrusted."""
        config = {"board_type": "square8", "candidate": "mcts-8", "opponent": "random", "num_games": 20}
        wins_of = {"x5": (12, 13, 14, 15) * 2, "x6": (12, 13, 14, 15) * 2, "x7": (0,) * 5}
        first_games = itertools.count(0, 20)
        for node_id, scores in wins_of.items():
            self.register(node_id, ["evaluation"])
            names = [f"g.test.o0.{next(first_games)}" for _ in scores]
            for name in names:
                self.add(name, "evaluation", config=config, target_node=node_id, group="matches")
            for lease, wins in zip([self.start("evaluation", node_id) for _ in names], scores, strict=True):
                self.post("/work/complete", {**lease, "result": {"wins": wins, "draws": 0, "losses": 20 - wins}})
        eventually(lambda: "worker_outlier" in json.dumps(self.get("/problems?subject=x7")))
        self.post("/admin/distrust", {"node_id": "x6"})

    def endless_loop(self):
        """Leave an experiment with games, a trainer's state and a paused loop."""
        settings = {name: value for name, value in LOOP.items() if name not in ("generations", "final_games")}
        loop = self.post("/loop/start", {**settings, "name": "endless", "endless": True})["id"]
        eventually(lambda: self.get(f"/loop/status?id={loop}")["generation"] >= 1)
        self.post("/loop/set", {"id": loop, "budget": 1000, "on_plateau": "pause"})
        eventually(lambda: self.get(f"/loop/status?id={loop}")["generation"] >= 2)
        self.post("/loop/pause", {"id": loop})
        eventually(lambda: self.get(f"/loop/status?id={loop}")["items"].keys() <= {"PENDING", "BLOCKED"})
        return loop

    def joined_worker(self, directory):
        """Leave the data directory of a worker that has joined, and return the join token, which has uses left."""
        token = self.post("/admin/tokens", {"role": "join"})["token"]
        words = ("--join-token", token, "--data-dir", str(directory / "joined"), "--set", "worker.work_types=plan")
        worker = self.cluster.nodes["joined"] = Process(directory, "ringraft.cli.worker", "joined", *words)
        node_id = worker.start().wait_ready().ready["node_id"]
        eventually(lambda: node_id in {row["node_id"] for row in self.get("/peers")})
        worker.terminate()
        return {"join token": token, "joined worker": node_id}

    def pools_and_notices(self):
        """Leave a pool with a machine, one that has spent its budget, the notice of that, and an unfinished group."""
        self.post("/notify/add?timeout_s=30", {"url": receiver.URL})
        self.post("/pools", {"name": "cheap", **POOL})
        self.post("/pools", {"name": "spent", **POOL, "budget": 0.002})
        eventually(lambda: self.get("/pools/cheap")["machines"])
        eventually(lambda: (pool := self.get("/pools/spent"))["spend"] and not pool["machines"])
        eventually(lambda: (one := self.get("/notify/list")["items"][0])["delivered_at"] and not one["waiting"])
        self.add("first-of-sweep", "sweep", group="sweep")
        self.post("/work/add", {"work_type": "sweep", "group": "sweep", "not_before": "2099-01-01T00:00:00Z"})
        self.post("/work/complete", self.start("sweep"))

    def league_and_results(self, directory):
        """Leave a loop with a league on one of two boards, a book, a model's name, and an exclusion of results."""
        ringraft("game", "init", str(directory / "boards"))
        path = directory / "boards" / "game.yaml"
        text = path.read_text().replace("name: nim", "name: piles\nboards: {low: {sweeps: 2}, high: {sweeps: 3}}")
        text = text.replace('"{candidate}",', '"{candidate}", "{first_game}",')
        path.write_text(text.replace('"{out}/games.jsonl"]', '"{out}/games.jsonl", "{opponent}"]'))
        self.command("game add", str(directory / "boards"))
        nowhere = {"labels": {"by": "nobody"}}
        loop = {"board_type": "piles.high", "endless": True, "max_lag": 2, "league": ["greedy"]}
        self.post("/loop/start", {**loop, "requirements": nowhere})
        match = {"board_type": "piles.high", "candidate": "greedy", "opponent": "random", "num_games": 2}
        self.add("from-a-book", "evaluation", config=match, requirements=nowhere)
        self.post("/elo/name", {"config": "hex8_2p", "agent": hashlib.sha256(MODEL).hexdigest(), "name": "first"})
        result = {"board_type": "hex8", "candidate": "mcts-8", "opponent": "random", "wins": 1, "losses": 9}
        self.post("/elo/result", result)
        exclusion = {"config": "hex8_2p", "agent": "mcts-8", "why": "a test"}
        eventually(lambda: self.cluster.post("n1", "/elo/exclude", exclusion).status == 200, timeout_s=20)

    def worker_records(self):
        """Create the records of a worker's failures and of the cost of a running item."""
        self.register("x4", ["broken", "selfplay"])
        self.add("broken", max_attempts=1)
        self.post("/work/fail", {**self.start("broken", "x4"), "error": "no engine"})
        self.add("metered", "selfplay", config={"board_type": "hex5"}, priority=100)
        self.start("selfplay", "x4")

    def copies(self):
        """Leave a loop's item that runs on two workers."""
        labelled = {"labels": {"by": "hand"}}
        loop = {"board_type": "hex7", "generations": 1, "num_games": 1, "requirements": labelled}
        self.post("/loop/start", loop)
        for name in ("holder", "copier"):
            self.register(name, ["selfplay"], **labelled)
            self.start("selfplay", name, capabilities=labelled)

    def items(self):
        self.add("failed", config=HEX, max_attempts=1)
        self.post("/work/fail", {**self.start("failed"), "error": "exit code 1"})
        self.add("cancelled", group="night")
        self.post("/work/cancel", {"work_id": "cancelled"})
        self.add("pending", priority=7, unique_key="only-one", requirements={"gpu": {}}, excluded_nodes=["x9"])
        self.add("blocked", depends_on=["pending"])
        self.add("later", not_before="2099-01-01T00:00:00Z")
        self.add("assigned")
        self.cluster.claim("assigned", "x1", lease_s=3600)
        self.add("running")
        self.post("/work/renew", {"node_id": "x1", "leases": [{**self.start("running"), "progress": {"games": 3}}]})

    def training(self):
        model = hashlib.sha256(MODEL).hexdigest()
        headers = {"Content-Type": "application/octet-stream"}
        assert self.cluster.send("n1", "PUT", f"/data/file/{model}", raw=MODEL, headers=headers).status < 300
        self.post("/data/pin", {"sha256": model})
        self.add("trained", "training", config=HEX)
        self.post("/work/complete", {**self.start("training"), "result": {"model": model}})
        self.post("/models", {"config": "hex8_2p", "model": model})
        self.post(
            "/elo/result", {"board_type": "hex8", "candidate": model, "opponent": "random", "wins": 9, "losses": 1}
        )
        self.post("/priorities", {"curriculum": {"hex8_2p": 0.9}})
        self.post("/campaigns", {"campaign_id": "games", "work_type": "games", "config": HEX, "target": 1000})
        self.post("/work/complete", self.start("games"))
        item = {"work_type": "scheduled"}
        self.post("/schedules", {"schedule_id": "yearly", "every_s": 365 * 86_400, "item": item})
        self.register("x2", ["scheduled"])
        self.post("/schedules/yearly/run")
        self.post("/schedules/yearly/pause")

    def controls(self):
        self.post("/work/types/paused/pause")
        self.post("/work/weights", {"types": {"training": 40}})
        self.post("/work/limits", {"limits": [{"work_type": "selfplay", "limit": 4}]})
        self.post("/work/shares", {"shares": [{"submitter": "submitter:alice", "weight": 20}]})
        self.register("x3", ["nothing"])
        self.post("/admin/drain", {"node_id": "x3"})
        self.post("/lease/request", {"name": "train-hex8", "holder": "x1", "ttl_s": 86_400})
        self.post("/admin/audit", {"action": "replaced the disk"})
        return self.post("/admin/tokens", {"role": "submitter", "name": "alice"})["token"]

    def short_lived_records(self):
        """Create the records of a gang's reservation and deferred work."""
        self.register("g2", ["gang"])
        self.register("g3", ["gang"])
        self.add("gang", gang={"size": 2, "timeout_s": 3600})
        self.cluster.claim("gang", "g3")
        self.add("awaited")
        waiting = [{"work_type": "waits", "depends_on": ["awaited"]}] * DEPENDENTS
        self.post("/work/add_batch", {"items": waiting})
        self.post("/work/complete", self.start("awaited"))


def kinds_in(machine):
    frozen = FrozenState(machine.tables, machine.digest())
    held = {type(record) for record in (*frozen.others, *frozen.keys())}
    return sorted(name for name, kind in KINDS.items() if kind in held)


async def spool_local_add(directory):
    """Write an offline add directly with ``LocalAdds``. A single voter always has a quorum and never queues one."""
    adds = LocalAdds(directory, SystemClock())
    await adds.open()
    body = {"work_id": "kept-locally", "work_type": "local"}
    await adds.take(LocalAdd(0, "add", body, "key-local", "admin", "admin", None, int(time.time() * 1000), 50))


async def save_objects(bucket, folder, directory):
    """Copy a bucket's objects into ``directory``. Returns the ``Content-Disposition`` of each, by its key."""
    found = {}
    async for one in bucket.objects(folder):
        (path := directory / one.key).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(await bucket.read(one.key))
        found[one.key] = await bucket.disposition(one.key)
    return found


def record_bucket(scratch):
    """Run a cluster with an object store until it has a pinned file, and a backup that refers to it."""
    (directory := scratch / "with-store").mkdir()
    (directory / "model.pt").write_bytes(MODEL)
    with object_store.seaweedfs(scratch / "weed") as endpoint:
        settings = {"auth.secret": SECRET, "data.store": f"s3://{object_store.BUCKET}/recorded",
                    "data.store_endpoint": endpoint, "backup.every_s": 1, "backup.keep": 1}  # fmt: skip
        cluster = Cluster(directory, *flags_of(settings), voters=1, environment=object_store.CREDENTIALS)
        cluster.headers = {"Authorization": f"Bearer {SECRET}"}
        at = Recording(cluster)
        try:
            with SyncQueue([cluster.start().nodes["n1"].url], token=SECRET) as queue:
                at.post("/data/pin", {"sha256": (sha256 := queue.put_file(directory / "model.pt"))})
            for _ in range(2):  # The first backup may have begun earlier.
                last = at.get("/data/store")["store"]["last_backup"]
                eventually(lambda last=last: at.get("/data/store")["store"]["last_backup"] != last)
            folder = at.get("/data/store")["store"]["folder"]
        finally:
            cluster.close()
        bucket = Bucket(object_store.access(endpoint, "recorded"))
        return {"bucket": asyncio.run(save_objects(bucket, folder, scratch / "bucket")), "stored file": sha256}


def flags_of(settings):
    return [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]


def record(scratch, provider):
    flags = flags_of(SETTINGS)
    cluster = Cluster(scratch, *flags, *provider.flags, voters=1)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    at, go = Recording(cluster), scratch / "go"
    executors = {"ran": {"command": ["python3", "-c", PROGRAM]},
                 "spooled": {"command": ["python3", "-c", PROGRAM, str(go)]}}  # fmt: skip
    try:
        cluster.start()
        at.archive()
        loops = at.users_code(scratch, flags)
        cluster.worker("w1", *flags, "--set", f"worker.executors={json.dumps(executors)}", "--set", "worker.slots=2",
                       "--set", "worker.work_types=ran,spooled", "--set", "worker.lease_s=3600")  # fmt: skip
        at.add("ran")
        at.add("spooled")
        eventually(lambda: [cluster.item(name)["state"] for name in ("ran", "spooled")] == ["COMPLETED", "RUNNING"])
        at.items()
        at.training()
        at.deleted_files_and_reruns()
        at.sealed_games()
        token = at.controls()
        joined = at.joined_worker(scratch)
        at.pools_and_notices()
        at.league_and_results(scratch)
        at.worker_records()
        at.copies()
        at.reserved_worker()
        at.post("/secrets/set", {"name": "RECORDED_KEY", "secret": "the-value-of-the-recorded-key"})
        at.short_lived_records()
        backup = cluster.get("n1", "/admin/backup", headers={"X-Ringraft-Command-Version": str(COMMAND_VERSION)})
        (scratch / "queue.backup").write_bytes(backup.raw)
        at.post("/raft/snapshot")
        reads = (*READS, f"/loop/status?id={loops['finished loop']}", f"/work/groups?group={loops['folded loop']}")
        answers = {path: at.get(path) for path in reads} | {"output": {path: at.get(path) for path in OUTPUT_READS}}
        answers["others"] = {
            path: at.get(path)
            for path in ("/pools/cheap", "/pools/spent", "/notify/list", f"/loop/status?id={loops['endless loop']}")
        }
        answers["audit"] = at.get("/admin/audit")["items"]
        metrics = {
            f"metrics of {name}": metric_names(cluster.get(name, "/metrics").raw.decode()) for name in ("n1", "w1")
        }
        at.add("after-the-snapshot")
        cluster.nodes["n1"].kill()
        go.touch()
        eventually(lambda: list((scratch / "w1" / "spool" / "results").glob("*.json")))
    finally:
        cluster.close()
    asyncio.run(spool_local_add(scratch / "n1" / "spool" / "local"))
    stopped = StoppedNode(scratch / "n1")
    stopped.close()
    backed_up = StateMachine.restore(state_chunks(scratch / "queue.backup"))
    missing = set(KINDS) - set(kinds_in(backed_up)) - set(REPLACED_KINDS)
    assert missing == {"store_folder"}, f"only the cluster with a bucket should have further kinds: {missing}"
    expected = {
        "secret": SECRET, "token": token, "program": PROGRAM, "kinds": sorted(KINDS),
        "directory_digest": stopped.machine.digest(), "backup_digest": backed_up.digest(), **loops, **joined,
        **answers,
    }  # fmt: skip
    seen = answers["/work/item/ran"]["result"]
    return expected, {**metrics, "executor variables": seen["variables"], "executor item file": seen["item"]}


def write_json(path, value):
    """Write a JSON object with one key per line."""
    lines = (f"{json.dumps(key)}: {json.dumps(inner)}" for key, inner in value.items())
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def anonymous(member):
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


def main(target):
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        with receiver.listening(), stand_in("vast", Path(scratch, "provider"), boots=False) as provider:
            expected, live_names = record(Path(scratch), provider)
        expected |= record_bucket(Path(scratch))
        with tarfile.open(target / "data.tar.xz", "w:xz") as archive:
            for name in ("n1", "w1", "w2", "joined", "queue.backup", "with-store/n1", "bucket"):
                archive.add(Path(scratch, name), name, filter=anonymous)
    write_json(target / "expected.json", expected)
    write_json(target / "names.json", public_names() | live_names)


if __name__ == "__main__":
    main(Path(sys.argv[1]))

"""A real cluster with a secret and tokens."""

import yaml

from tests import forking
from tests.integration.cluster import Cluster
from tests.node.processes import ROOT
from tests.waiting import eventually

SECRET = "s" * 32


class SecuredCluster(Cluster):
    def __init__(self, directory):
        super().__init__(directory, "--set", f"auth.secret_file={private(directory / 'secret', SECRET)}", voters=1)
        self.headers = {"Authorization": f"Bearer {SECRET}"}
        self.tokens = {"admin": SECRET}

    def token(self, role, **fields):
        if role not in self.tokens or fields:
            self.tokens[role] = self.post("n1", "/admin/tokens", {"role": role, **fields}).ok()["token"]
        return self.tokens[role]

    def start_worker(self, name, *flags, trusted=False, **settings):
        token = private(self.directory / f"{name}.token", self.token("worker", node_id=name, trusted=trusted))
        (self.directory / f"{name}.yaml").write_text(yaml.safe_dump({"worker": {"slots": 2, "lease_s": 6, **settings}}))
        self.worker(name, "--token-file", str(token), "--config", f"{self.directory / name}.yaml", *flags)

    def environment(self, role="developer"):
        return forking.clean_environment() | {
            "PYTHONPATH": str(ROOT), "RINGRAFT_ADDR": self.nodes["n1"].url, "RINGRAFT_TOKEN": self.token(role),
        }  # fmt: skip

    def cli(self, *words, role="developer", code=0):
        done = forking.run("ringraft", *map(str, words), environment=self.environment(role))
        assert done.returncode == code, (done.stdout, done.stderr)
        return done

    def output(self, work_id, text):
        """Wait until an item's output has ``text``, and return it."""
        return eventually(lambda: text in (log := self.get("n1", f"/work/item/{work_id}/output").ok()["text"]) and log)

    def post_as(self, role, path, body, node="n1"):
        return self.post(node, path, body, headers={"Authorization": f"Bearer {self.token(role)}"})


def private(path, text):
    path.write_text(text)
    path.chmod(0o600)
    return path

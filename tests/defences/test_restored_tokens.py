"""A restore does not revive a token that was revoked after its backup."""

import shutil
from contextlib import closing

from tests.defences.secured_cluster import bearer
from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually


def test_restored_tokens_are_refused_until_an_admin_confirms_them(tmp_path):
    with closing(Loops(tmp_path, voters=1, environment=SECURED)) as cluster:
        cluster.headers = bearer(SECRET)
        cluster.start()
        roles = {"kept": {"role": "admin"}, "stolen": {"role": "developer"}, "join": {"role": "join"}}
        roles["w1"] = {"role": "worker", "node_id": "w1"}
        tokens = {name: cluster.post("n1", "/admin/tokens", fields).ok() for name, fields in roles.items()}
        (token_file := tmp_path / "w1.token").touch(0o600)
        token_file.write_text(tokens["w1"]["token"])
        cluster.worker("w1", "--token-file", str(token_file), "--set", "worker.allow_code=true")
        cluster.cli("backup", "create", backup := str(tmp_path / "cluster.backup"))
        cluster.cli("token", "revoke", tokens["stolen"]["token_id"])

        voter = cluster.nodes["n1"]
        voter.kill()
        shutil.rmtree(voter.data_dir)
        place = ("--data-dir", str(voter.data_dir), "--node-id", "n1", "--peers", cluster.peers)
        assert "suspended 4 tokens" in cluster.cli("backup", "restore", backup, *place).stderr
        voter.start().wait_ready()

        def whoami(name):
            return cluster.get("n1", "/whoami", headers=bearer(tokens[name]["token"]))

        for name in ("kept", "stolen", "w1"):
            assert "token confirm" in whoami(name).refused(401, "unauthenticated")["detail"]
        joining = cluster.get("n1", "/release", headers=bearer(tokens["join"]["token"]))
        assert eventually(lambda: cluster.get("n1", "/problems").body.get("items"))
        assert joining.status in (403, 503) and b"tokens_suspended" in cluster.get("n1", "/problems").raw
        assert cluster.cli("token", "list").stdout.count("suspended") == 4

        cluster.cli("run", "--id", "job", "--", "true")
        cluster.cli("token", "revoke", tokens["stolen"]["token_id"])
        assert "--yes" in cluster.cli("token", "confirm", code=2).stderr
        done = cluster.cli("token", "confirm", "--yes")
        assert tokens["kept"]["token_id"] in done.stderr and "confirmed 3 tokens" in done.stdout + done.stderr
        assert (whoami("kept").status, whoami("stolen").status) == (200, 401)
        assert cluster.final("job")["state"] == "COMPLETED", "the worker has waited"

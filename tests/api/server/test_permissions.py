"""The table of effects, and the audit entries that commands bring with them."""

from dataclasses import replace

import pytest

from ringraft.api.admin.audit_log import AUDIT_LOG
from ringraft.api.server.permissions.rows import ROWS
from ringraft.api.server.trust import OPEN_TO_BANNED
from ringraft.archive import audit as archived
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.fleet.update import LOCK
from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.cluster.decide import audit
from ringraft.state.encoding.codec import decode_command, encode_command
from ringraft.state.encoding.versions import COMMANDS, fit_to_version
from ringraft.state.model import AuditNote, Command, Key
from ringraft.state.queue.decide.lock import FLEET_LOCK
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.api.finishing import ok
from tests.api.route_table import routes
from tests.wording import Naming

TOKENS = {
    "submitter": Principal("submitter:s", Role.SUBMITTER),
    "developer": Principal("developer:d", Role.DEVELOPER),
    "worker": Principal("worker:w1", Role.WORKER, "w1"),
}
COMMAND = {"work_type": "ringraft.run", "config": {"command": ["echo", "hello"]}}


@pytest.fixture
async def api():
    async with one_node(credentials=Credentials(SECRET, TOKENS)) as node, ApiClient(node) as client:
        node.archive = node.real_archive
        yield client


def sent_by(token, **headers):
    return {"headers": {"Authorization": f"Bearer {token}", **headers}}


async def entries(api, query=""):
    return (await ok(api.get(f"/admin/audit?limit=1000{query}")))["items"]


def test_every_command_has_a_row():
    missing = [kind.__name__ for kind in COMMANDS if kind not in ROWS]
    assert not missing, "give each its effect in ringraft/api/server/permissions/rows.py"


async def test_the_routes_that_a_banned_worker_keeps_exist(api):
    assert OPEN_TO_BANNED <= {route.path for route in routes(api.node) if Role.WORKER in route.roles}


async def test_a_command_is_recorded_once_and_only_if_it_is_applied(api):
    for _ in range(2):
        added = await ok(api.post("/work/add", COMMAND, **sent_by("developer", **{"Idempotency-Key": "k"})))
    assert (await api.post("/work/add", COMMAND | {"depends_on": ["none"]}, **sent_by("developer")))[0] == 422
    await ok(api.post("/work/add", {"work_type": "plain"}, **sent_by("developer")))
    [entry] = await entries(api)
    assert (entry["by"], entry["action"], entry["effects"]) == ("developer:d", "POST /work/add", ["run_command"])
    assert entry["detail"] == Naming(added["work_id"], "hello")


@pytest.mark.parametrize("key", [None, Key("admin", "k", b"digest")])
async def test_a_note_is_in_the_log_only_once_every_voter_can_read_it(api, key):
    command = Command(ops.Cancel("a"), key, AuditNote("admin", "POST /work/cancel", ("steer",), "a", "n1", "r"))
    voters = api.node.replica.voter_table
    assert decode_command(encode_command(command)) == fit_to_version(command, voters) == command
    assert fit_to_version(command, voters._replace(version=9)) == Command(command.op, key)


async def test_no_role_pushes_out_the_entries_of_another(api, monkeypatch):
    monkeypatch.setattr(audit, "AUDIT_MAX", 2)
    monkeypatch.setattr(archived, "ARCHIVED_MAX", 5)
    await ok(api.post("/admin/audit", {"action": "the admin's"}))
    for number in range(8):
        await api.post(f"/games/g{number}/remove", {}, **sent_by("developer"))
        await ok(api.post(f"/work/types/t{number}/pause", {}, **sent_by("submitter")))
    assert len(await entries(api)) == 17, "entries that have left the state wait for the archive"
    await api.node.app[AUDIT_LOG].store()
    tables = api.node.replica.machine.tables
    invariants.check_indexes(tables)
    assert len(tables.audit) == 5 and len(await entries(api)) == 11
    assert [entry["action"] for entry in await entries(api, "&role=admin")] == ["the admin's"]
    developers = [entry["action"] for entry in await entries(api, "&role=developer")]
    assert developers == [f"POST /games/g{number}/remove" for number in (7, 6, 5, 4, 3)]


async def test_the_reports_of_a_worker_with_the_secret_do_not_use_the_admins_share(api):
    await ok(api.post("/work/add", {"work_type": "mine"}, **sent_by("submitter")))
    work = (await ok(api.post("/work/claim", {"node_id": "own"})))["work"]
    training = {"work_type": "training", "config": {"board_type": "hex8", "num_players": 2}}
    await ok(
        api.post("/work/complete", {"work_id": work["work_id"], "token": work["lease"]["token"], "then": training})
    )
    assert [(entry["by"], entry["effects"]) for entry in await entries(api)] == [("worker:own", ["train"])]


async def test_no_worker_keeps_an_admin_from_the_fleets_lock(api):
    assert FLEET_LOCK == LOCK
    api.node.cluster.append(Command(ops.Configure(replace(api.node.replica.machine.limits, locks_max=1))))
    request = {"holder": "w1", "ttl_s": 60}
    await ok(api.post("/lease/request", request | {"name": "ringraft-other"}, **sent_by("worker")))
    held = await ok(api.post("/lease/request", request | {"name": LOCK}))
    for verb in ("renew", "release"):
        status, problem, _ = await api.post(
            f"/lease/{verb}", {"name": LOCK, "token": held["token"]}, **sent_by("worker")
        )
        assert status == 403 and problem["detail"] == Naming("admin", "another name")

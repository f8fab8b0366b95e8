"""Loading settings: precedence, derived values, validation and error messages."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ringraft.base.strict_yaml import parse_yaml
from ringraft.config import ConfigError, NodeRole, Secret, Settings, defaults_text, load_settings
from ringraft.settings.convert import setting_types
from ringraft.state.model import Limits

CONFIG = Path(__file__).resolve().parents[2] / "config"

LEGACY_YAML = """
voters:
  - nebius-backbone-1
  - runpod-h100
  - runpod-a100-1
nodes:
  runpod-h100:
    host: '102.210.171.65'
    port: 30178
    provider: runpod
    gpu: H100
  vast-5090-1:
    host: 'example.vast.ai'
    port: 22
    provider: vast
    gpu: RTX_5090
"""


def load(overrides: dict[str, Any] | None = None, env: dict[str, str] | None = None, *files: Path) -> Settings:
    return load_settings(overrides, env=env or {}, files=files)


def faults(overrides: dict[str, Any] | None = None, env: dict[str, str] | None = None, *files: Path) -> str:
    with pytest.raises(ConfigError) as caught:
        load(overrides, env, *files)
    return "\n".join(caught.value.faults)


def written(path: Path, text: str, mode: int = 0o600) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def test_defaults_file_has_every_key_and_no_other() -> None:
    content = parse_yaml(defaults_text())
    content.pop("profiles")
    documented = [f"{section}.{key}" for section, keys in content.items() for key in keys]
    assert documented == list(setting_types())


def test_every_default_has_a_comment() -> None:
    text = defaults_text().split("\nprofiles:")[0]
    keys = [line for line in text.splitlines() if line.startswith("  ")]
    assert [line for line in keys if len(line.partition("# ")[2].split()) < 3] == []


def test_default_limits_equal_those_of_the_state_machine() -> None:
    assert load().limits() == Limits()


def test_higher_precedence_source_wins_and_is_the_origin(tmp_path: Path) -> None:
    first = written(tmp_path / "a.yaml", "raft: {heartbeat_ms: 41, election_max_ms: 601}\nstream: {window: 7}")
    second = written(tmp_path / "b.yaml", "stream: {window: 8}")
    env = {"RINGRAFT_RAFT__HEARTBEAT_MS": "42", "P2P_LOG_LEVEL": "debug", "RINGRAFT_NODE__LOG_LEVEL": "error"}
    settings = load({"raft.election_min_ms": "299"}, env, first, second)
    assert (settings.raft.heartbeat_ms, settings.origin("raft.heartbeat_ms")) == (42, "RINGRAFT_RAFT__HEARTBEAT_MS")
    assert (settings.raft.election_max_ms, settings.origin("raft.election_max_ms")) == (601, f"file {first}")
    assert (settings.raft.election_min_ms, settings.origin("raft.election_min_ms")) == (299, "command line")
    assert (settings.stream.window, settings.origin("stream.window")) == (8, f"file {second}")
    assert settings.node.log_level == "ERROR"
    assert settings.origin("lease.default_s") == "default"


def test_all_errors_are_reported_at_once_with_suggestions(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "raft: {hartbeat_ms: 41}\nqueu: {}\nlease: 3")
    message = faults(
        {"queue.items_max": "0"}, {"RINGRAFT_RAFT__HEARTBEAT": "1", "RINGRAFT_HTTP__WAITERS_MAX": "x"}, file
    )
    assert "unknown setting raft.hartbeat_ms" in message
    assert "did you mean raft.heartbeat_ms?" in message
    assert "unknown section queu (did you mean queue?)" in message
    assert "lease must be a map of settings" in message
    assert "did you mean RINGRAFT_RAFT__HEARTBEAT_MS?" in message
    assert "queue.items_max is 0, expected 1 to 100000000 (command line)" in message
    assert "http.waiters_max must be an integer, not a string ('x') (RINGRAFT_HTTP__WAITERS_MAX)" in message


def test_rule_violations_are_reported_together_with_parse_errors(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "stream: {window: 1.5}\nraft: {election_max_ms: 299}\nqueu: {items_max: 0}")
    given = {"auth.secret": "a", "auth.secret_file": "/nowhere", "lease.lock_min_s": "2", "lease.lock_max_s": "1"}
    message = faults(
        given | {"node.bind": "0.0.0.0:1", "node.log_level": "loud"}, {"RINGRIFT_RAFT_ENABLED": "off"}, file
    )
    assert "stream.window must be an integer" in message
    assert "unknown section queu" in message
    assert "is not one of DEBUG" in message and "node.log_level" in message
    assert "both set" in message
    assert "auth.secret_file /nowhere is missing" in message
    assert "raft.election_max_ms (299) must exceed raft.election_min_ms (300)" in message
    assert "lease.lock_min_s (2) must not exceed" in message
    assert "set consensus.mode to bully" in message


@pytest.mark.parametrize(
    "overrides",
    [
        {"raft.heartbeat_ms": "soon", "raft.election_min_ms": "200"},
        {"raft.hartbeat_ms": "20", "raft.election_min_ms": "200"},
        {"membership.profile": "moon", "raft.election_min_ms": "200"},
        {"node.node_id": "n/1", "cluster.voters": "n1=10.0.0.1:1,n2=10.0.0.2:1", "node.advertise": "10.0.0.1:1",
         "node.bind": "0.0.0.0:1", "auth.secret": "x" * 32},
        {"cluster.voters": "n1", "node.node_id": "n1", "node.roles": "worker"},
        {"auth.secret_file": "/nowhere", "node.bind": "0.0.0.0:1"},
        {"consensus.mode": "paxos"},
    ],
)  # fmt: skip
def test_an_invalid_value_causes_no_follow_up_errors(overrides: dict[str, str]) -> None:
    assert (
        len(faults(overrides, {"RINGRIFT_RAFT_ENABLED": "off"} if "consensus.mode" in overrides else {}).splitlines())
        == 1
    )


@pytest.mark.parametrize("text", ["raft: [", "- raft", "rafd: {heartbeat_ms: 20}", "raft: 20"])
def test_an_invalid_file_causes_no_follow_up_errors(tmp_path: Path, text: str) -> None:
    assert len(faults({"raft.election_min_ms": "200"}, {}, written(tmp_path / "a.yaml", text)).splitlines()) == 1


@pytest.mark.parametrize(
    ("overrides", "sentence"),
    [
        ({"raft.heartbeat_ms": "100", "raft.election_min_ms": "300"}, "must exceed 3 × raft.heartbeat_ms (100)"),
        ({"raft.election_max_ms": "300"}, "raft.election_max_ms (300) must exceed raft.election_min_ms (300)"),
        (
            {"membership.heartbeat_s": "3", "membership.peer_timeout_s": "5"},
            "membership.peer_timeout_s (5) must exceed 2 × membership.heartbeat_s (3)",
        ),
        ({"lease.lock_min_s": "2", "lease.lock_max_s": "1"}, "lease.lock_min_s (2) must not exceed"),
        ({"lease.default_s": "4000"}, "lease.default_s (4000) must lie between"),
        ({"http.request_timeout_s": "31"}, "must not exceed http.request_timeout_max_s (30)"),
        ({"http.batch_body_bytes_max": "9000000"}, "a batch must fit in one log entry"),
        ({"consensus.mode": "bully", "consensus.renew_s": "4"}, "must not exceed a third of consensus.lease_s (10)"),
        ({"consensus.mode": "bully", "consensus.election_timeout_s": "0.5"}, "twice raft.election_max_ms (500)"),
        ({"consensus.mode": "hybrid", "consensus.lease_s": "2", "consensus.renew_s": "0.5"}, "outlive its election"),
        ({"membership.mode": "swim", "node.bind": "127.0.0.1:65000"}, "set membership.swim_bind"),
        ({"membership.mode": "swim", "membership.swim_bind": "0.0.0.0:9770"}, "secret to encrypt with"),
        ({"membership.mode": "gossip"}, "'gossip' is not one of http, swim, hybrid"),
        ({"consensus.mode": "paxos"}, "'paxos' is not one of raft, bully, hybrid"),
        ({"node.bind": "0.0.0.0:8770"}, "there is no cluster secret"),
        ({"node.bind": "8770"}, "node.bind must be host:port"),
        ({"node.bind": "http://a:1"}, "host:port"),
        ({"node.bind": "a..b:8770"}, "invalid host name"),
        ({"node.bind": "127.0.0.1:70000"}, "up to 65535"),
        ({"node.node_id": "a/b"}, "node.node_id 'a/b' is not a node id"),
        ({"node.node_id": "x" * 49}, "has 49 characters, the maximum is 48"),
        ({"cluster.voters": "n1=a:1,n2=a:1"}, "share the address a:1"),
        ({"cluster.voters": "n1=a:1,N1=a:2"}, "differ only by case"),
        ({"cluster.voters": "n1=a:1,n1=a:2"}, "names n1 twice"),
        ({"node.roles": "worker"}, "name a voter with --join"),
        ({"worker.executors": "{play: {command: 'rm -rf x'}}"}, "no shell is used"),
        ({"worker.executors": "{play: {}}"}, "either command or entry_point"),
        ({"scaling.target_rates": "{hex8_2p: 5}"}, "'hex8_2p' is not TYPE/VARIANT"),
        (
            {"scaling.target_rates": "{selfplay/hex8_2p: -5}"},
            "entry selfplay/hex8_2p is -5, expected a number from 0 to",
        ),
        ({"scaling.workers_min": "51"}, "scaling.workers_min (51) must not exceed scaling.workers_max (50)"),
        ({"auth.secret": "a", "auth.secret_file": "/nowhere"}, "both set"),
        ({"auth.token_file": "/nowhere/token"}, "auth.token_file /nowhere/token is missing"),
        ({"tracing.endpoint": "localhost:4318"}, "tracing.endpoint must be a URL such as http://localhost:4318"),
        ({"tracing.endpoint": "http://me:word@localhost:4318"}, "without credentials"),
        ({"raft.heartbeat_ms": "nan"}, "must be an integer"),
        ({"stream.window": "1.5"}, "must be an integer"),
    ],
)
def test_invalid_settings_get_a_specific_error(overrides: dict[str, str], sentence: str) -> None:
    assert sentence in faults(overrides)


@pytest.mark.parametrize(
    ("text", "command"),
    [("/opt/rent", ("/opt/rent",)), ("rent, all", ("rent", "all")), ("[rent, 'a,b']", ("rent", "a,b")), ("", None)],
)
def test_a_list_is_written_with_commas_or_as_in_a_file(text: str, command: tuple[str, ...] | None) -> None:
    assert load({"scaling.command": text}).scaling.command == command
    assert (
        load({"cluster.join": "[::1]:8770,a:1"}).cluster.join
        == load({"cluster.join": "['[::1]:8770', 'a:1']"}).cluster.join
    )


def test_a_repeated_key_is_refused_with_its_lines(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "raft:\n  heartbeat_ms: 50\n  heartbeat_ms: 60\n")
    assert "'heartbeat_ms' is in line 2 and again in line 3" in faults({}, {}, file)


def test_yaml_cannot_build_objects(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "node: !!python/object/apply:os.getcwd []\n")
    assert "line 1 has the tag tag:yaml.org,2002:python/object" in faults({}, {}, file)


def test_missing_file_is_reported(tmp_path: Path) -> None:
    assert "is missing: no such file" in faults({}, {}, tmp_path / "none.yaml")


def test_legacy_variables_keep_their_meaning() -> None:
    env = {
        "P2P_NODE_ID": "runpod-h100",
        "P2P_PORT": "9001",
        "P2P_DATA_DIR": "/srv/p2p",
        "P2P_LOG_LEVEL": "DEBUG",
        "RINGRIFT_P2P_HEARTBEAT_INTERVAL": "15",
        "RINGRIFT_P2P_PEER_TIMEOUT": "60",
        "RINGRIFT_P2P_STARTUP_GRACE_PERIOD": "120",
        "RINGRIFT_RAFT_ENABLED": "true",
        "RINGRIFT_CONSENSUS_MODE": "raft",
        "RINGRIFT_SWIM_ENABLED": "false",
        "RINGRIFT_MEMBERSHIP_MODE": "http",
        "RINGRIFT_TRACE_GOSSIP": "1",
        "WORK_POLL_INTERVAL": "5s",
        "GOSSIP_INTERVAL": "30s",
    }
    settings = load({}, env)
    assert settings.node.node_id == "runpod-h100"
    assert settings.node.bind == "127.0.0.1:9001"
    assert settings.node.data_dir == Path("/srv/p2p")
    assert settings.node.log_level == "DEBUG"
    assert settings.membership.heartbeat_s == 15
    assert settings.membership.peer_timeout_s == 60
    assert settings.membership.startup_grace_s == 120
    assert settings.gossip.trace is True
    assert settings.gossip.interval_s == 30
    assert settings.node.work_poll_interval_s == 5
    for name in env:
        if name != "RINGRIFT_SWIM_ENABLED":  # A switch that is off gets no warning.
            assert sum(warning.startswith(f"{name} ") for warning in settings.warnings) == 1, name


def test_swim_switch() -> None:
    assert load({}, {"RINGRIFT_SWIM_ENABLED": "true"}).membership.mode == "swim"
    assert load({}, {"RINGRIFT_SWIM_ENABLED": "1", "RINGRIFT_MEMBERSHIP_MODE": "hybrid"}).membership.mode == "hybrid"
    assert load({}, {"RINGRIFT_SWIM_ENABLED": "false"}).membership.mode == "http"
    message = faults({"membership.mode": "hybrid"}, {"RINGRIFT_SWIM_ENABLED": "false"})
    assert "conflicts with membership.mode hybrid (command line)" in message


def test_membership_timeouts_scale_with_the_heartbeat() -> None:
    member = load({"membership.heartbeat_s": "3"}).membership
    assert (member.peer_timeout_s, member.startup_grace_s) == (15, 30)
    member = load({"membership.profile": "legacy"}).membership
    assert (member.heartbeat_s, member.peer_timeout_s, member.startup_grace_s) == (15, 60, 120)
    member = load({"membership.profile": "wan", "membership.heartbeat_s": "2"}).membership
    assert (member.peer_timeout_s, member.startup_grace_s) == (10, 20)


def test_election_timeouts_scale_with_the_raft_heartbeat() -> None:
    for profile in ("lan", "wan"):
        raft = load({"membership.profile": profile}).raft
        settings = load({"membership.profile": profile, "raft.heartbeat_ms": str(raft.heartbeat_ms)})
        assert settings.raft == raft, "the profile's timeouts equal the derived ones"
    settings = load({"raft.heartbeat_ms": "20"})
    assert (settings.raft.election_min_ms, settings.raft.election_max_ms) == (80, 133)
    assert settings.origin("raft.election_min_ms") == "raft.heartbeat_ms"


def test_explicit_timeouts_do_not_scale_with_the_heartbeat(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "raft: {election_max_ms: 900}\nmembership: {peer_timeout_s: 40}")
    settings = load({"raft.heartbeat_ms": "100", "membership.heartbeat_s": "2"}, {}, file)
    assert (settings.raft.election_min_ms, settings.raft.election_max_ms) == (400, 900)
    assert (settings.membership.peer_timeout_s, settings.membership.startup_grace_s) == (40, 20)


def test_a_tracing_endpoint_enables_export_by_default() -> None:
    named = {"tracing.endpoint": "http://localhost:4318"}
    for values, is_sent in (({}, False), (named, True), ({"tracing.export": "true"}, True)):
        assert load(values).tracing.export is is_sent
    assert load(named | {"tracing.export": "false"}).tracing.export is False


def test_swim_port_defaults_to_the_rest_port_plus_1000() -> None:
    assert load({"node.bind": "127.0.0.1:8771"}).membership.swim_bind == "127.0.0.1:9771"
    assert load({"node.bind": "127.0.0.1:0"}).membership.swim_bind == "127.0.0.1:0"
    assert load({"membership.swim_bind": "127.0.0.1:7946"}).membership.swim_bind == "127.0.0.1:7946"


def test_raft_switch() -> None:
    assert load({}, {"RINGRIFT_RAFT_ENABLED": "true"}).consensus.mode == "raft"
    both = {"RINGRIFT_RAFT_ENABLED": "true", "RINGRIFT_CONSENSUS_MODE": "hybrid"}
    assert load({}, both).consensus.mode == "hybrid"
    off = {"RINGRIFT_RAFT_ENABLED": "false"}
    assert load({}, off | {"RINGRIFT_CONSENSUS_MODE": "bully"}).consensus.mode == "bully"
    assert "set consensus.mode to bully" in faults({}, off)
    assert "conflicts with consensus.mode hybrid (command line)" in faults({"consensus.mode": "hybrid"}, off)


def test_a_node_without_peers_is_a_single_node_cluster() -> None:
    settings = load({"node.node_id": "my-node", "node.port": "8770", "node.roles": "voter"})
    assert settings.cluster.voters == {"my-node": "127.0.0.1:8770"}
    assert settings.node.roles == (NodeRole.VOTER,)
    assert settings.node.advertise == "127.0.0.1:8770"


def test_node_id_defaults_to_the_host_name() -> None:
    assert load().origin("node.node_id") == "host name"


@pytest.mark.parametrize("roles", ["", "voter", "worker"])
def test_configured_voter_list_always_wins(roles: str) -> None:
    voters = "n1=127.0.0.1:1001,n2=127.0.0.1:1002,n3=127.0.0.1:1003"
    given = {"cluster.voters": voters} | ({"node.roles": roles} if roles else {})
    assert load(given | {"node.node_id": "n2"}).node.is_voter
    other = load(given | {"node.node_id": "w1", "node.port": "0"})
    assert other.node.roles == (NodeRole.WORKER,)
    assert other.cluster.join == ("127.0.0.1:1001", "127.0.0.1:1002", "127.0.0.1:1003")
    assert any("not in cluster.voters" in warning for warning in other.warnings) == (roles == "voter")


def test_voter_binds_to_its_entry_in_the_voter_list() -> None:
    settings = load({"node.node_id": "n2"}, {}, CONFIG / "dev-3.yaml")
    assert settings.node.bind == "127.0.0.1:8771"
    assert settings.node.advertise == "127.0.0.1:8771"


def test_port_overrides_only_a_bind_of_lower_precedence(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "node: {bind: '127.0.0.9:1'}")
    assert load({}, {"P2P_PORT": "2"}, file).node.bind == "127.0.0.9:2"
    assert load({"node.bind": "127.0.0.1:3"}, {"P2P_PORT": "2"}, file).node.bind == "127.0.0.1:3"


def test_joining_node_is_a_worker() -> None:
    settings = load({"node.node_id": "w1", "cluster.join": "127.0.0.1:8770,127.0.0.1:8771"})
    assert settings.node.roles == (NodeRole.WORKER,)
    assert settings.cluster.join == ("127.0.0.1:8770", "127.0.0.1:8771")
    assert settings.cluster.voters == {}


def test_legacy_host_list_loads(tmp_path: Path) -> None:
    file = written(tmp_path / "hosts.yaml", LEGACY_YAML)
    settings = load({"node.node_id": "runpod-h100"}, {}, file)
    assert settings.cluster.voters["runpod-h100"] == "102.210.171.65:8770"
    assert settings.cluster.voters["nebius-backbone-1"] == "nebius-backbone-1:8770"
    assert settings.cluster.nodes["runpod-h100"].port == 30178
    assert settings.worker.capabilities == {"gpus": [{"name": "H100"}]}
    assert any("nebius-backbone-1 has no entry under nodes" in warning for warning in settings.warnings)
    worker = load({"node.node_id": "vast-5090-1"}, {}, file)
    assert worker.node.roles == (NodeRole.WORKER,)


def test_gpus_without_a_name_are_refused_before_a_worker_offers_them() -> None:
    with pytest.raises(ConfigError, match="gpus must be a list of maps with name"):
        load({"worker.capabilities": "{gpus: [RTX_4090]}"}, {})


def test_a_declared_gpu_may_have_a_count() -> None:
    settings = load({"worker.capabilities": "{gpus: [{name: H100, count: 2}, {name: L4}]}"}, {})
    assert settings.worker.capabilities == {"gpus": [{"name": "H100"}, {"name": "H100"}, {"name": "L4"}]}
    for count in ("0", "1.5", "65", "many"):
        with pytest.raises(ConfigError, match="whose count is"):
            load({"worker.capabilities": f"{{gpus: [{{name: H100, count: {count}}}]}}"}, {})


def test_older_form_of_the_hosts_file_loads(tmp_path: Path) -> None:
    text = """
p2p_voters: [a, b, c]
sync_routing: {replication_target: 3}
hosts:
  a: {ssh_host: 10.0.0.1, ssh_port: 2222, ssh_user: me, gpu: H100, gpu_vram_gb: 80, tailscale_ip: 100.1.1.1}
  b: {ssh_host: 10.0.0.2}
  c: {ssh_host: 10.0.0.3, ssh_key: null}
"""
    settings = load({"node.node_id": "a"}, {}, written(tmp_path / "h.yaml", text))
    assert list(settings.cluster.voters.values()) == ["10.0.0.1:8770", "10.0.0.2:8770", "10.0.0.3:8770"]
    assert settings.cluster.nodes["a"].user == "me"
    assert any("tailscale_ip not used" in warning for warning in settings.warnings)


def test_mistyped_field_of_a_node_is_named(tmp_path: Path) -> None:
    message = faults({}, {}, written(tmp_path / "h.yaml", "nodes: {a: {hots: x}, b: {host: y, port: z}}"))
    assert "nodes entry a has an unknown field hots (did you mean host?)" in message
    assert "nodes entry b: port must be an integer" in message


def test_hosts_template_loads_without_errors() -> None:
    settings = load({"node.node_id": "nebius-backbone-1"}, {}, CONFIG / "distributed_hosts.template.yaml")
    assert len(settings.cluster.voters) == 3


def test_wan_profile_is_an_origin_that_explicit_values_override() -> None:
    settings = load({"membership.profile": "wan", "raft.election_max_ms": "3000"})
    assert (settings.raft.heartbeat_ms, settings.origin("raft.heartbeat_ms")) == (300, "profile wan")
    assert settings.raft.election_max_ms == 3000


def test_secret_is_read_from_its_file_and_never_shown(tmp_path: Path) -> None:
    file = written(tmp_path / "secret", "correct-horse-battery\n")
    settings = load({}, {"RINGRAFT_AUTH__SECRET_FILE": str(file)})
    assert settings.auth.secret == Secret("correct-horse-battery")
    assert "horse" not in f"{settings}{settings.to_public()}"
    assert settings.to_public()["auth"]["secret"] == "***"
    assert settings.warnings == ()


def test_a_secret_file_has_a_second_line_during_a_rotation(tmp_path: Path) -> None:
    settings = load({"auth.secret_file": str(written(tmp_path / "two", "the-new-secret-1\nthe-old-secret-2\n"))})
    assert settings.auth.keys() == ("the-new-secret-1", "the-old-secret-2")
    assert settings.auth.credential() == Secret("the-new-secret-1", "the-old-secret-2")
    assert "secret-" not in f"{settings}{settings.to_public()}"
    assert "must hold one line, or 2 during a rotation" in faults(
        {"auth.secret_file": str(written(tmp_path / "bad", "a\nb\nc\n"))}
    )
    assert "must hold one line with a token" in faults({"auth.token_file": str(written(tmp_path / "bad", "a\nb"))})


def test_world_readable_secret_file_warns_and_an_empty_one_fails(tmp_path: Path) -> None:
    open_file = written(tmp_path / "open", "correct-horse-battery", mode=0o644)
    assert "chmod 600" in load({"auth.secret_file": str(open_file)}).warnings[0]
    assert "holds no credential" in faults({"auth.secret_file": str(written(tmp_path / "empty", "\n"))})


def test_a_workers_token_is_sent_instead_of_the_secret(tmp_path: Path) -> None:
    file = written(tmp_path / "token", "worker-token")
    settings = load({"auth.token_file": str(file), "auth.secret": "the-cluster-secret"})
    assert settings.auth.credential() == Secret("worker-token")


def test_beyond_loopback_a_voter_needs_the_secret_and_a_worker_a_token(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("rrt_a_b\n")
    file.chmod(0o600)
    worker = {"node.bind": "0.0.0.0:8770", "node.advertise": "192.0.2.1:8770", "cluster.join": "192.0.2.9:8770"}
    worker["auth.insecure_transport"] = "true"
    assert load({**worker, "auth.token_file": str(file)}).node.is_worker
    for without in (worker, {"node.bind": "0.0.0.0:8770", "node.roles": "voter", "auth.token_file": str(file)}):
        with pytest.raises(ConfigError, match="there is no cluster secret"):
            load(without)


def test_secret_of_higher_precedence_overrides_a_secret_file(tmp_path: Path) -> None:
    file = written(tmp_path / "a.yaml", "auth: {secret_file: /nowhere}")
    settings = load({}, {"RINGRAFT_AUTH__SECRET": "correct-horse-battery"}, file)
    assert settings.auth.secret == Secret("correct-horse-battery")


def test_executor_variables_are_not_settings() -> None:
    assert load({}, {"RINGRAFT_ITEM_FILE": "/x", "RINGRAFT_ADDR": "a:1"}).warnings == ()
    assert "unknown setting RINGRAFT_ITEM" in faults({}, {"RINGRAFT_ITEM": "/x"})


def test_public_view_is_plain_json() -> None:
    public = load({"node.node_id": "n1"}, {}, CONFIG / "distributed_hosts.template.yaml").to_public()
    assert json.loads(json.dumps(public)) == public
    assert "token" not in public["auth"]


@pytest.mark.parametrize(
    ("values", "sentence"),
    [
        ({"node.advertise": "127.0.0.1:8770"}, "a loopback address is reachable only from the same machine"),
        ({"node.advertise": "localhost:8770"}, "loopback"),
        ({"node.advertise": "0.0.0.0:8770"}, "a wildcard address is only for binding"),
        ({"node.advertise_also": "192.0.2.1:8770,[::1]:8770"}, "loopback"),
        ({"cluster.voters": "n1=127.0.0.1:8770,n2=10.0.0.2:8770,n3=10.0.0.3:8770"}, "its entry in cluster.voters"),
        (
            {"cluster.voters": "n1=10.0.0.1:8770,n2=10.0.0.2:8770,n3=10.0.0.3:8770", "node.advertise": "10.0.0.2:8770"},
            "is n2's address in cluster.voters",
        ),
    ],
)
def test_advertising_an_unreachable_or_foreign_address_is_refused(values: dict[str, Any], sentence: str) -> None:
    given = {"node.node_id": "n1", "node.bind": "0.0.0.0:8770", "auth.secret": "x" * 32, **values}
    assert sentence in faults(given)


def test_bind_and_advertise_are_independent() -> None:
    given = {"node.node_id": "n1", "node.bind": "0.0.0.0:8770", "auth.secret": "x" * 32}
    given["auth.insecure_transport"] = "true"
    assert load(given).node.advertise is None, "0.0.0.0 is not advertised; the host name is used"
    settings = load({**given, "node.advertise": "192.0.2.1:9000", "node.advertise_also": "100.64.1.2:8770"})
    assert (settings.node.advertise, settings.node.advertise_also) == ("192.0.2.1:9000", ("100.64.1.2:8770",))


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"node.bind": "0.0.0.0:8770"}, "node.bind 0.0.0.0:8770"),
        ({"cluster.join": "10.0.0.1:8770", "node.roles": "worker"}, "cluster.join 10.0.0.1:8770"),
        ({"cluster.voters": "n1=127.0.0.1:8770,n2=10.0.0.2:8770"}, "cluster.voters 10.0.0.2:8770"),
    ],
)
def test_credentials_need_tls_beyond_loopback_unless_insecure_transport(values: dict[str, Any], named: str) -> None:
    given = {"node.node_id": "n1", "auth.secret": "x" * 32, **values}
    message = faults(given)
    assert named in message
    assert "ringraft tls cert n1 --host" in message
    assert "--insecure-transport" in message
    assert load({**given, "auth.insecure_transport": "true"}).auth.insecure_transport
    files = {f"tls.{name}_file": f"/etc/{name}" for name in ("cert", "key", "ca")}
    assert load({**given, **files}).tls.cert_file == Path("/etc/cert")


def test_a_certificate_needs_its_key_and_its_ca() -> None:
    message = faults({"tls.cert_file": "n1.pem"})
    assert "tls.key_file and tls.ca_file must be set too" in message


def service_variables(service):
    """Return the variables that Kubernetes sets in every pod for a Service with a named TCP port and a UDP port."""
    name = service.upper().replace("-", "_")
    found = {"SERVICE_HOST": "10.0.0.11", "SERVICE_PORT": "8770", "SERVICE_PORT_HTTP_API": "8770"}
    found["PORT"] = "tcp://10.0.0.11:8770"
    for port, protocol in (("8770", "tcp"), ("9770", "udp")):
        link = f"PORT_{port}_{protocol.upper()}"
        found |= {link: f"{protocol}://10.0.0.11:{port}", f"{link}_PROTO": protocol}
        found |= {f"{link}_PORT": port, f"{link}_ADDR": "10.0.0.11"}
    return {f"{name}_{key}": value for key, value in found.items()}


@pytest.mark.parametrize("service", ["ringraft", "ringraft-voter", "ringraft-node-0", "p2p", "ringrift-p2p"])
def test_kubernetes_service_variables_are_ignored(service):
    settings = load(env=service_variables(service) | {"RINGRAFT_NODE__PRIORITY": "7"})
    assert (settings.node.bind, settings.node.priority, settings.warnings) == ("127.0.0.1:8770", 7, ())


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("RINGRAFT_PORT", "8771", "unknown setting RINGRAFT_PORT"),
        ("RINGRAFT_VERSION", "1", "RINGRAFT_VERSION in the environment; unset it"),
        ("RINGRAFT_NODE_PORT", "8771", "did you mean RINGRAFT_NODE__PORT"),
        ("RINGRAFT_NODE__SERVICE_HOST", "10.0.0.11", "unknown setting RINGRAFT_NODE__SERVICE_HOST"),
        ("RINGRAFT_NODE__PORT", "tcp://10.0.0.11:8770", "node.port must be an integer"),
    ],
)
def test_a_typo_is_reported_beside_a_kubernetes_service(name, value, message):
    assert message in faults(env=service_variables("ringraft") | {name: value})

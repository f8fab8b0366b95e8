"""Values in settings and host lists keep their spelling, without the implicit conversions of YAML 1.1."""

from __future__ import annotations

import pytest
import yaml

from ringraft.config import ConfigError, load_settings
from ringraft.fleet.hosts import cluster_file, read_cluster

TEXTS = [
    "022",
    "007",
    "08",
    "7",
    "3.10",
    "1.5",
    "1e3",
    "1:30",
    "0x1F",
    "1_000",
    "no",
    "on",
    "Off",
    "true",
    "2026-01-01",
]


@pytest.fixture
def saved(tmp_path):
    def save(text, encoding="utf-8"):
        (tmp_path / "saved.yaml").write_bytes(text.encode(encoding))
        return tmp_path / "saved.yaml"

    return save


def settings_of(path):
    return load_settings({}, env={}, files=[path])


def hosts(entry, name="a"):
    return f"voters: [{name}]\nnodes:\n  {name}: {{host: 127.0.0.1, {entry}}}\n"


@pytest.mark.parametrize("typed", ["22", "022", "0022", '"22"', "'022'", "+22", "22.0", "2.2e1", "22e0", "0x16", "2_2"])
def test_a_number_is_decimal_however_it_is_spelled(saved, typed):
    assert read_cluster(saved(hosts(f"port: {typed}"))).hosts[0].entry.port == 22
    assert settings_of(saved(f"node: {{priority: {typed}}}")).node.priority == 22
    assert load_settings({"worker.capabilities": f"{{cpus: {typed}}}"}, env={}).worker.capabilities == {"cpus": 22}


@pytest.mark.parametrize("typed", ["1:30", "yes", "true", ".inf", ".nan", "2026-01-01"])
def test_a_non_number_is_refused_with_its_field(saved, typed):
    with pytest.raises(ConfigError, match="entry a: port must be an integer"):
        read_cluster(saved(hosts(f"port: {typed}")))


@pytest.mark.parametrize("typed", TEXTS)
def test_text_keeps_its_spelling(saved, typed):
    listed = read_cluster(saved(hosts(f"user: {typed}, gpu: {typed}, labels: {{{typed}: {typed}}}")))
    entry = listed.hosts[0].entry
    assert (entry.user, entry.gpu, entry.labels) == (typed, typed, {typed: typed})
    on_the_node = read_cluster(saved(cluster_file(listed))).hosts[0].entry
    assert (on_the_node.gpu, on_the_node.labels) == (typed, {typed: typed})
    worker = settings_of(
        saved(f"worker: {{executors: {{t: {{command: [run, {typed}], environment: {{X: {typed}}}}}}}}}")
    ).worker
    assert worker.executors["t"] == {"command": ["run", typed], "environment": {"X": typed}}


@pytest.mark.parametrize("name", ["01", "010", "7", "no", "1e3"])
def test_a_host_may_have_a_name_that_looks_like_something_else(saved, name):
    listed = read_cluster(saved(hosts("port: 22", name)))
    assert [host.name for host in listed.voters] == [name]
    assert settings_of(saved(f"node: {{node_id: {name}}}")).node.node_id == name


@pytest.mark.parametrize(
    ("typed", "meant"), [("yes", True), ("On", True), ('"true"', True), ("no", False), ("0", False)]
)
def test_a_boolean_accepts_the_usual_spellings(saved, typed, meant):
    argument = f"{{type: number, required: {typed}, maximum: 1e3}}"
    text = f"gossip: {{trace: {typed}}}\nworker: {{executors: {{t: {{command: [x], arguments: {{n: {argument}}}}}}}}}"
    settings = settings_of(saved(text))
    assert settings.gossip.trace is meant
    assert settings.worker.executors["t"]["arguments"]["n"] == {"type": "number", "required": meant, "maximum": 1000}


def test_labels_become_numbers_only_if_that_keeps_their_spelling(saved):
    text = "worker: {capabilities: {gpus: [{name: 4090, vram_gb: '24'}], labels: {a: no, b: 3.10, c: 2, d: true}}}"
    assert settings_of(saved(text)).worker.capabilities == {
        "gpus": [{"name": "4090", "vram_gb": 24}],
        "labels": {"a": "no", "b": "3.10", "c": 2, "d": True},
    }


def test_settings_sent_to_hosts_are_unambiguous_yaml(saved):
    listed = read_cluster(saved(hosts("port: 22") + "queue: {retention_s: 0600}\ngossip: {trace: yes}"))
    written = yaml.safe_load(cluster_file(listed))
    assert (written["queue"], written["gossip"]) == ({"retention_s": 600}, {"trace": True})


def test_a_host_may_have_notes_and_a_typo_is_still_found(saved):
    assert read_cluster(saved(hosts("note: rented until May, comment: [a], x-port: 1"))).warnings == ()
    (warning,) = read_cluster(saved(hosts("cost: 0.4, owner: kim"))).warnings
    assert "nodes entry a: cost, owner not used" in warning
    for typo, meant in (("prot", "port"), ("Port", "port"), ("usr", "user"), ("keyfile", "key_file")):
        with pytest.raises(ConfigError, match=f"unknown field {typo} .did you mean {meant}"):
            read_cluster(saved(hosts(f"{typo}: 1")))


def test_anchors_merge_and_a_repeated_key_is_refused(saved):
    text = "x-all: &all {user: me, port: 022}\n" + hosts("<<: *all, user: you")
    entry = read_cluster(saved(text)).hosts[0].entry
    assert (entry.user, entry.port) == ("you", 22)
    with pytest.raises(ConfigError, match="'port' is in line 3 and again in line 3"):
        read_cluster(saved(hosts("port: 1, port: 2")))


def test_a_file_from_windows_or_a_web_page_is_read(saved):
    text = hosts("user: rené").replace("\n  ", "\n\u00a0\u00a0").replace("\n", "\r\n")
    assert read_cluster(saved(text, "utf-8-sig")).hosts[0].entry.user == "rené"


@pytest.mark.parametrize(
    ("text", "encoding", "cause"),
    [
        ("a:\n\tb: 1", "utf-8", "line 2 is not valid YAML.*spaces instead of tabs"),
        ("```yaml\na: 1\n```", "utf-8", "line 1 is not valid YAML.*mark code in Markdown"),
        ("auth: {secret: !ENV SECRET}", "utf-8", "line 1 has the tag !ENV"),
        ("a: &a [*a]", "utf-8", "nested more than 16 levels"),
        ("a: 1", "utf-16", "UTF-16 or not text; save it as UTF-8"),
        ("a: 1\n# é", "latin-1", "is not UTF-8 in line 2"),
    ],
)
def test_an_unreadable_file_is_refused_with_the_cause(saved, text, encoding, cause):
    with pytest.raises(ConfigError, match=cause):
        settings_of(saved(text, encoding))

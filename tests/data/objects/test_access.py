"""The store's address and credentials, as users write them."""

import pytest

from ringraft.config import ConfigError, load_settings
from ringraft.data.objects.access import FILE_BYTES_MAX, BadAccess, access_of
from ringraft.fleet.credentials import store_keys_of
from ringraft.fleet.hosts import Cluster, Host, NodeEntry
from ringraft.fleet.remote import HostFailed

VARIABLES = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "se/cr+et", "AWS_ENDPOINT_URL": "http://127.0.0.1:1/"}


def test_the_variables_give_what_the_settings_leave_out():
    access = access_of("s3://bucket/a/b/", VARIABLES, None, "auto", None)
    assert (access.url, access.endpoint, access.region) == ("s3://bucket/a/b", "http://127.0.0.1:1", "auto")
    assert "se/cr+et" not in repr(access)
    with pytest.raises(BadAccess, match="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"):
        access_of("s3://bucket", {"AWS_ACCESS_KEY_ID": "id"}, None, None, None)


@pytest.mark.parametrize(
    "text",
    [
        "[work]\naws_access_key_id = no\n\n[default]\naws_access_key_id = f\naws_secret_access_key = s%/+=\n",
        '\ufeffexport AWS_ACCESS_KEY_ID="f"\r\n  AWS_SECRET_ACCESS_KEY=s%/+=  # the secret',
    ],
)
def test_a_file_replaces_the_variables(tmp_path, text):
    (tmp_path / "keys").write_text(text)
    access = access_of("s3://bucket", VARIABLES | {"AWS_SESSION_TOKEN": "t"}, None, None, tmp_path / "keys")
    assert (access.key_id, access.secret_key, access.session_token) == ("f", "s%/+=", None)


@pytest.mark.parametrize(
    ("endpoint", "region"),
    [
        ("endpoint_url", "region"),
        ("AWS_ENDPOINT_URL", "AWS_REGION"),
        ("export AWS_ENDPOINT_URL_S3", "export AWS_DEFAULT_REGION"),
    ],
)
def test_a_file_can_name_the_endpoint_and_the_region_in_either_form(tmp_path, endpoint, region):
    keys = "AWS_ACCESS_KEY_ID=f\nAWS_SECRET_ACCESS_KEY=s\n"
    (tmp_path / "keys").write_text(f'{keys}{endpoint}="http://127.0.0.1:2"\n{region}=auto\n')
    access = access_of("s3://bucket", {}, None, None, tmp_path / "keys")
    assert (access.endpoint, access.region) == ("http://127.0.0.1:2", "auto")


@pytest.mark.parametrize("content", [b"", b"hunter2", "aws_access_key_id=hunter2".encode("utf-16")])
def test_a_wrong_file_is_named_and_never_quoted(tmp_path, content):
    (tmp_path / "keys").write_bytes(content)
    with pytest.raises(BadAccess, match=r"keys .*aws_secret_access_key = ") as raised:
        access_of("s3://bucket", VARIABLES, None, None, tmp_path / "keys")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("url", ["bucket/prefix", "gs://bucket", "s3://", "s3://bucket/../x", "s3://bucket//x"])
def test_a_wrong_address_is_refused(url):
    with pytest.raises(ConfigError, match=r"data\.store must be s3://bucket/prefix"):
        load_settings({"data.store": url}, env={})


def test_a_deployment_gives_the_credentials_to_voters_only(tmp_path, monkeypatch):
    voter, worker = Host("n1", NodeEntry("127.0.0.1"), True), Host("w1", NodeEntry("127.0.0.2"), False)
    cluster = Cluster((voter, worker), {"data.store": "s3://bucket/p"}, ())
    monkeypatch.setattr("ringraft.fleet.credentials.aws_variables", dict)
    assert store_keys_of(voter, cluster, {"has_store_keys": True}) == {}
    with pytest.raises(HostFailed, match="needs credentials"):
        store_keys_of(voter, cluster, {})
    monkeypatch.setattr("ringraft.fleet.credentials.aws_variables", lambda: VARIABLES)
    assert store_keys_of(worker, cluster, {}) == {}
    (tmp_path / "keys").write_text(*store_keys_of(voter, cluster, {}).values())
    on_host = access_of("s3://bucket/p", {}, None, None, tmp_path / "keys")
    assert on_host == access_of("s3://bucket/p", VARIABLES, None, None, None)


def test_a_key_is_not_cut_short_at_the_limit_of_its_file(tmp_path):
    keys = "\naws_access_key_id = f\naws_secret_access_key = whole"
    (tmp_path / "keys").write_text(keys.rjust(FILE_BYTES_MAX + 2, "#"))
    with pytest.raises(BadAccess, match="is larger than"):
        access_of("s3://bucket", VARIABLES, None, None, tmp_path / "keys")

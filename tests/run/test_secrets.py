"""The files of ``worker.secrets``."""

import pytest

from ringraft.config import ConfigError, load_settings
from ringraft.run import secrets
from ringraft.worker.executors import SecretMissing


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(("text", "value"), [("#a b\r\na=1\r\nb=2\r\n", "#a b\na=1\nb=2"), ("# mine\r\n'abc'", "abc")])
def test_a_file_is_read_as_secret_set_reads_it(tmp_path, encoding, text, value):
    (tmp_path / "key").write_bytes(text.encode(encoding))
    assert secrets.read("KEY", tmp_path / "key") == value


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b" \n", "is empty"), (b"hidden\xff", "is not UTF-8"), (b"hidden" * 20_000, "is larger")],
    ids=range(3),
)
def test_an_unusable_file_is_not_offered_and_its_content_is_not_quoted(tmp_path, content, cause):
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(SecretMissing, match=cause) as refused:
        secrets.read("KEY", tmp_path / "key")
    assert "hidden" not in str(refused.value).replace(str(tmp_path), "")
    assert secrets.usable({"KEY": tmp_path / "key"}) == {}


@pytest.mark.parametrize("text", ["Hf_TOKEN=/etc/a", "{Hf_TOKEN: /etc/a}"])
def test_the_setting_can_be_given_on_the_command_line(text):
    assert load_settings({"worker.secrets": text}, env={}, files=()).worker.secrets == {"Hf_TOKEN": "/etc/a"}


def test_a_secret_is_named_like_a_variable():
    with pytest.raises(ConfigError, match="'hf-token' must be a variable name"):
        load_settings({"worker.secrets": "hf-token=/etc/a"}, env={}, files=())

"""The warnings about credentials that are sent in the open."""

import pytest

from ringraft.base import bundle
from ringraft.base.secret_values import variable_warnings


@pytest.mark.parametrize(
    "text", ["WANDB_API_KEY=0f3a9c1d77", "HF_TOKEN=hf_AbCdEfGh1", "PGPASSWORD=hunter22", "INDEX=https://me:pw@host/x"]
)
def test_a_variable_that_looks_like_a_credential_is_named_without_its_value(text):
    name, value = text.split("=")
    [warning] = variable_warnings({name: value})
    assert name in warning and value not in warning


def test_settings_get_no_warning():
    settings = {
        "MAX_TOKENS": "100000000",
        "SORT_KEY": "val_loss",
        "EOS_TOKEN": "<|endoftext|>",
        "URL": "http://h:80/a@b",
    }
    assert variable_warnings(settings) == []


def test_a_bundle_warns_of_files_with_credentials_unless_they_are_ignored(tmp_path):
    (code := tmp_path / "code").mkdir()
    for name in (".env", "id_rsa", "id_rsa.pub", ".env.example", "env.py", "tokenizer.json"):
        (code / name).write_text("x")
    [warning] = bundle.pack(code, tmp_path / "a.tar").warnings
    assert warning.startswith(".env, id_rsa may")
    (code / ".ringraftignore").write_text(".env\nid_rsa\n")
    assert bundle.pack(code, tmp_path / "b.tar").warnings == ()

"""The warnings about credentials that are sent in the open."""

import pytest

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

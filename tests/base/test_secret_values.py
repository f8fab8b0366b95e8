"""No credential is sent in the open."""

import pytest

from ringraft.base.secret_values import refuse_credentials


@pytest.mark.parametrize(
    "text", ["WANDB_API_KEY=0f3a9c1d77", "HF_TOKEN=hf_AbCdEfGh1", "PGPASSWORD=hunter22", "INDEX=https://me:pw@host/x"]
)
def test_a_variable_that_looks_like_a_credential_is_refused_without_its_value(text):
    name, value = text.split("=")
    with pytest.raises(ValueError, match=f"secret set {name}.*=VALUE, which every reader sees") as refusal:
        refuse_credentials({name: value})
    assert value not in str(refusal.value)


def test_settings_are_accepted():
    settings = {
        "MAX_TOKENS": "100000000",
        "SORT_KEY": "val_loss",
        "EOS_TOKEN": "<|endoftext|>",
        "URL": "http://h:80/a@b",
    }
    assert refuse_credentials(settings) is None

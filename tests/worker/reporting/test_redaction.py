"""Secrets are masked however the output is cut into chunks."""

import json

from hypothesis import given
from hypothesis import strategies as st

from ringraft.worker.reporting.redaction import Redactor

KEY = '-----BEGIN KEY-----\nc2VjcmV0"c2VjcmV0\n-----END KEY-----\n'


@given(st.lists(st.text("abc", min_size=1, max_size=5), min_size=1, max_size=3), st.lists(st.text("abc", max_size=6)))
def test_redaction_is_independent_of_chunk_boundaries(secrets, chunks):
    redactor = Redactor(secrets)
    written = b"".join(redactor.feed(chunk.encode()) for chunk in chunks) + redactor.flush()
    assert written.decode() == Redactor(secrets).text("".join(chunks))
    assert not any(secret.encode() in written for secret in secrets)


def test_output_that_cannot_start_a_secret_is_not_held_back():
    assert Redactor(["hf_token"]).feed(b"epoch 1\n") == b"epoch 1\n"


def test_escaped_partial_and_truncated_secrets_are_masked():
    redactor = Redactor([KEY, "hf_0123456789", "123456"])
    assert redactor.text(json.dumps(KEY.strip())) == '"***"'
    assert redactor.text(KEY.splitlines()[1]) == "***"
    assert redactor.report({"error": "bad token hf_012345", "retryable": True}) == {
        "error": "bad token ***",
        "retryable": True,
    }
    assert redactor.value({"hf_0123456789": [123456, 1.5, None, "a hf_0123456789"]}) == {
        "***": ["***", 1.5, None, "a ***"]
    }


def test_an_artifact_keeps_a_hash_that_happens_to_contain_a_short_secret():
    artifact = {"name": "abc.pt", "sha256": "abc" + "0" * 61, "bytes": 3}
    assert Redactor(["abc"]).report({"artifacts": [artifact]}) == {"artifacts": [artifact | {"name": "***.pt"}]}

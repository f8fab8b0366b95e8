"""The open-file limit of a node's process."""

import resource

import pytest

from ringraft.node.process import connections_allowed


@pytest.mark.parametrize(
    ("limits", "wanted", "allowed", "raised_to"),
    [
        ((1024, 20_000), 500, 500, None),
        ((1024, 20_000), 5000, 5000, 5256),
        ((1024, resource.RLIM_INFINITY), 5000, 5000, 5256),
        ((1024, 4096), 5000, 3840, 4096),
        ((resource.RLIM_INFINITY, resource.RLIM_INFINITY), 5000, 5000, None),
        ((100, 100), 5000, 1, None),
    ],
)
def test_as_many_connections_as_the_limit_of_open_files_allows(monkeypatch, caplog, limits, wanted, allowed, raised_to):
    raised = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits)
    monkeypatch.setattr(resource, "setrlimit", lambda _, to: raised.append(to))
    assert connections_allowed(wanted) == allowed
    assert [soft for soft, _ in raised if soft != limits[0]] == ([raised_to] if raised_to else [])
    assert ("the open-file limit is too low" in caplog.text) == (allowed < wanted)

"""The network interface that a gang's member is told to use, and how rank 0 waits for the others."""

import socket
from types import SimpleNamespace

import pytest

from ringraft.worker.attempt import gang
from ringraft.worker.attempt.states import NO_REPORT
from tests.wording import Naming
from tests.worker.cluster import leased

INTERFACES = {"lo": "127.0.0.1", "eth0": "192.0.2.7", "ib0": "198.51.100.7"}


@pytest.mark.parametrize(
    ("name_resolves_to", "master", "expected"),
    [
        ("127.0.1.1", "192.0.2.8", "eth0"),
        (None, "192.0.2.8", "eth0"),
        ("203.0.113.1", "192.0.2.8", "eth0"),
        ("198.51.100.7", "192.0.2.8", None),
        ("127.0.1.1", "127.0.0.1", None),
        ("127.0.1.1", "no-route", None),
    ],
)
def test_gloo_gets_an_interface_only_if_it_would_listen_on_loopback(monkeypatch, name_resolves_to, master, expected):
    def resolve(*_, **__):
        if name_resolves_to is None:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (name_resolves_to, 0))]

    found = {name: [SimpleNamespace(address=address)] for name, address in INTERFACES.items()}
    monkeypatch.setattr(gang.psutil, "net_if_addrs", lambda: found)
    monkeypatch.setattr(gang.socket, "getaddrinfo", resolve)
    monkeypatch.setattr(gang, "source_host", lambda host, _: {"192.0.2.8": "192.0.2.7"}.get(host))
    assert gang.gloo_interface(master) == expected


RUNNING = {"rank": 1, "has_exited": False, "is_done": False}
UPLOADING = RUNNING | {"has_exited": True}
DONE = UPLOADING | {"is_done": True}


class Answers:
    """A cluster whose rank 1 is in the next of these states at each request. None is an attempt that has ended."""

    def __init__(self, *states):
        self.states = iter(states)

    async def get(self, path, params):
        state = next(self.states)
        return {"lease": state and {"token": 7}, "gang": {"members": [RUNNING, state] if state else []}}


async def wait_for(monkeypatch, wait_s, *states):
    monkeypatch.setattr(gang, "EXIT_WAIT_S", wait_s)
    monkeypatch.setattr(gang, "MEMBERS_POLL_S", 0)
    return await gang.wait_for_members(Answers(*states), leased(work_id="job", lease={"token": 7}), print)


async def test_rank_0_completes_once_the_others_have_stored_their_files(monkeypatch):
    assert await wait_for(monkeypatch, 300, RUNNING, RUNNING, UPLOADING, DONE) is None
    assert await wait_for(monkeypatch, 0, UPLOADING, UPLOADING, DONE) is None


async def test_a_rank_that_runs_on_fails_the_job_for_good(monkeypatch):
    outcome = await wait_for(monkeypatch, 0, RUNNING)
    assert (outcome.verb, outcome.body) == ("fail", {"error": Naming("rank 1", "barrier"), "retryable": False})


async def test_rank_0_does_not_complete_an_attempt_that_has_lost_a_rank(monkeypatch):
    assert await wait_for(monkeypatch, 300, RUNNING, None) == NO_REPORT

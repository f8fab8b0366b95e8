"""The network interface that a gang's member is told to use."""

import socket
from types import SimpleNamespace

import pytest

from ringraft.worker.attempt import gang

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

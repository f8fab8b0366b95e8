"""Who has the other end of a loopback connection."""

import os
import socket

import pytest

from ringraft.base.socket_owner import is_other_user, socket_owner, tells_owners


@pytest.mark.parametrize(("host", "asked"), [("127.0.0.1",) * 2, ("127.0.0.1", "::ffff:127.0.0.1"), ("::1",) * 2])
def test_a_connection_is_this_users_until_it_is_closed(host, asked):
    try:
        server = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        client = socket.create_connection((asked, server.getsockname()[1]))
    except OSError:
        pytest.skip("this machine has no IPv6 on loopback")
    with server, client:
        accepted, peer = server.accept()
        with accepted:
            own = accepted.getsockname()
            assert tells_owners(own)
            assert (socket_owner(peer, own), is_other_user(peer, own)) == (os.geteuid(), False)
            client.close()
            assert is_other_user(peer, own), "the kernel names root as the owner of a closed socket"


def test_a_listener_does_not_stand_in_for_a_connection_from_its_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert socket_owner(server.getsockname(), ("127.0.0.1", 1)) is None

"""Helpers for tests that try every route."""

import functools

from ringraft.api.app import ROUTES
from ringraft.api.server.route import Route
from tests.api.fake_node import FakeNode

CHECKED_BY_HANDLER = ("/release", "/release/archives/{name}")
"""These open routes check the credential themselves, because they also take a join token."""


def routes(node: FakeNode) -> list[Route]:
    assert node.server is not None and node.server.app is not None
    return node.server.app[ROUTES]


def path(route: Route) -> str:
    names = {"{id}": "x1", "{node_id}": "x1", "{sha256}": "0" * 64, "{type}": "sync", "{name}": "x1"}
    names["{dataset}"] = names["{config}"] = "x1"
    return functools.reduce(lambda path, name: path.replace(name, names[name]), names, route.path)

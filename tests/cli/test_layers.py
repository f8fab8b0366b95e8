"""Commands leave the routes to the client, and the choice of a format to ``render``."""

import ast

from ringraft.api.app import route_table
from ringraft.api.server.verbs import Submission
from ringraft.config import load_settings
from tests.test_house import PACKAGE, calls, dotted, source_trees

RAW = {"admin/api.py", "dashboard/proxy.py", "doctor/bundle.py", "doctor/node_checks.py"}
"""These pass on requests and answers as they are, or ask what listens on a port."""


def cli_trees():
    return {path.removeprefix("ringraft/cli/"): tree for path, tree in source_trees(PACKAGE / "cli").items()}


def test_no_command_names_a_route():
    routes = route_table(Submission(load_settings({}, env={}).limits()), timeout_s_max=30)
    starts = {route.path.split("/")[1] for route in routes} - {""}
    found = {
        path
        for path, tree in cli_trees().items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.startswith("/")
        if node.value.partition("?")[0].split("/")[1] in starts
    }
    assert found - RAW == set(), "add a method to the subject's class in ringraft/client"


def test_no_command_sends_a_request_or_prints_json_itself():
    own = ("client.get", "client.post", "client.request", "client.send", "client.download", "print_json")
    found = {path for path, tree in cli_trees().items() for call in calls(tree) if dotted(call.func).endswith(own)}
    assert found - RAW == {"support/output.py"}

"""Lists the public names of the imported ringraft package, as ``{subject: [facts]}``."""

from __future__ import annotations

import dataclasses
import inspect
from importlib import import_module

import click
from prometheus_client.parser import text_string_to_metric_families

from ringraft.api.app import route_table
from ringraft.api.server import openapi
from ringraft.api.server.verbs import Submission
from ringraft.auth.problems import KINDS
from ringraft.cli.cluster import node
from ringraft.cli.main import ringraft
from ringraft.cli.support.exits import ExitCode
from ringraft.config import load_settings
from ringraft.settings.aliases import ALIASES, SWITCHES
from ringraft.settings.convert import setting_types

MODULES = ("ringraft.client", "ringraft.worker.task", "ringraft.config")
PROTOCOL_METHODS = ("__init__", "__enter__", "__aenter__", "__iter__", "__aiter__")
REQUIRED = "requires "
"""The prefix of a fact that a caller must supply. A release may remove such facts, and may only add other facts."""


def public_names(recorded=None):
    """List all public names.

    A name that a module only imports counts if it is in ``recorded``, because it has moved.
    """
    groups = [*_http(), *_command(ringraft, "ringraft"), *_settings(), *_python(recorded or {})]
    groups += [*_command(node.voter, "ringraft-voter"), *_command(node.worker, "ringraft-worker")]
    groups.append(("exit codes", [f"{code.value} {code.name}" for code in ExitCode]))
    return {subject: sorted(set(facts)) for subject, facts in groups}


def metric_names(text):
    """The metric families with their types, and the labels of their samples, in a response of ``/metrics``."""
    found = set()
    for family in text_string_to_metric_families(text):
        found.add(f"{family.name} {family.type}")
        found |= {f"{family.name} label {label}" for sample in family.samples for label in sample.labels}
    return sorted(found)


def _http():
    settings = load_settings({}, env={})
    limit_s = settings.http.request_timeout_max_s
    table = route_table(Submission(settings.limits()), timeout_s_max=limit_s)
    document = openapi.document(table, timeout_s_max=limit_s)
    schemas = document["components"]["schemas"]
    for route in table:
        if route.is_asset:
            continue
        facts = [f"role {role}" for role in route.roles]
        facts += [f"query {name}" for name in route.query_object(limit_s).fields]
        operation = document["paths"].get(route.path, {}).get(route.method.lower(), {})
        body = _json_schema(operation.get("requestBody", {}))
        body = schemas.get(body.get("$ref", "").rpartition("/")[2], body)
        facts += _fields(body, "body ", schemas)
        facts += [REQUIRED + name for name in body.get("required", ())]
        for status in (str(answer.status) for answer in route.answers):
            response = operation.get("responses", {}).get(status, {})
            response = document["components"]["responses"].get(response.get("$ref", "").rpartition("/")[2], response)
            schema = _json_schema(response)
            facts += [status, *_fields(schema, f"{status} ", schemas)]
        yield f"route {route.method} {route.path}", facts
    for name, schema in schemas.items():
        yield f"schema {name}", _fields(schema, "", schemas)
    yield "headers", document["components"]["headers"]
    yield "error codes", [f"{code} {kind.status}" for code, kind in KINDS.items()]


def _json_schema(body):
    return body.get("content", {}).get("application/json", {}).get("schema", {})


def _fields(schema, prefix, named=None):
    """With the ``named`` schemas, references are followed, but none into itself."""
    if not isinstance(schema, dict):
        return
    if named and (target := schema.get("$ref", "").rpartition("/")[2]) in named:
        yield from _fields(named[target], prefix, {name: one for name, one in named.items() if name != target})
    for name, inner in (schema.get("properties", {}) | schema.get("x-also-accepts", {})).items():
        yield prefix + name
        yield from _fields(inner, f"{prefix}{name}.", named)
    for inner in (schema.get("items"), *schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from _fields(inner, prefix, named)


def _command(command, name):
    facts = []
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            facts += [*parameter.opts, *parameter.secondary_opts]
            facts += [f"${parameter.envvar}"] if parameter.envvar else []
            facts += [f"{parameter.opts[-1]}={choice}" for choice in getattr(parameter.type, "choices", ())]
            facts += [REQUIRED + parameter.opts[-1]] if parameter.required else []
    for number, argument in enumerate((one for one in command.params if isinstance(one, click.Argument)), 1):
        facts += [f"argument {number}", *([f"{REQUIRED}argument {number}"] if argument.required else [])]
    yield f"command {name}", facts
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from _command(command.get_command(context, child), f"{name} {child}")


def _settings():
    yield "settings", setting_types()
    yield "variables", [f"{alias[0]} {alias[1]}" for alias in (*ALIASES, *SWITCHES)]


def _python(recorded):
    for module in map(import_module, MODULES):
        own = [
            name
            for name, value in vars(module).items()
            if not name.startswith("_") and (name.isupper() or getattr(value, "__module__", "") == module.__name__)
        ]
        moved = [name for name in recorded.get(f"python {module.__name__}", ()) if hasattr(module, name)]
        names = {*getattr(module, "__all__", own), *moved}
        yield f"python {module.__name__}", names
        for name in sorted(names):
            value = getattr(module, name)
            if inspect.isclass(value):
                yield from _class(value, f"python {module.__name__}.{name}")
            elif inspect.isfunction(value):
                yield f"python {module.__name__}.{name}", _parameters(value)


def _class(cls, subject):
    members = {
        name: inspect.getattr_static(cls, name)
        for base in cls.__mro__
        if base.__module__.startswith("ringraft")
        for name in vars(base)
        if not name.startswith("_") or name in PROTOCOL_METHODS
    }
    fields = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    yield subject, [*members, *fields, *(f"is {base.__name__}" for base in cls.__mro__[1:-1])]
    for name, member in members.items():
        function = getattr(member, "__func__", member)
        # Only load_settings builds the sections of the settings, and each new setting is a new field there.
        if inspect.isfunction(function) and not (name == "__init__" and cls.__name__.endswith("Settings")):
            yield f"{subject}.{name}", _parameters(function)


def _parameters(function):
    facts = ["async" if inspect.iscoroutinefunction(function) else "sync"]
    for number, one in enumerate(inspect.signature(function).parameters.values()):
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            facts.append("*" if one.kind is one.VAR_POSITIONAL else "**")
        elif one.name not in ("self", "cls"):
            facts += [one.name] if one.kind is one.KEYWORD_ONLY else [one.name, f"{one.name} at {number}"]
            facts += [REQUIRED + one.name] if one.default is one.empty else []
    return facts

"""Shows every command's help, and imports every module of the installed ringraft. It needs no test package.

Its last line maps each module that needs a missing package to that package, as JSON. Any other fault raises.
"""

import importlib
import json
import pkgutil

import click

import ringraft
from ringraft.cli import main


def show_help(command, words):
    assert main.ringraft.main([*words, "--help"], "ringraft", standalone_mode=False) == 0
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            show_help(command.get_command(context, name), [*words, name])


def missing_packages():
    missing = {}
    for module in pkgutil.walk_packages(ringraft.__path__, "ringraft."):
        try:
            importlib.import_module(module.name)
        except ModuleNotFoundError as error:
            if "." in error.name:  # The package is there, and this version of it lacks the module.
                raise
            missing[module.name] = error.name
    return missing


if __name__ == "__main__":
    show_help(main.ringraft, [])
    print(json.dumps(missing_packages()))

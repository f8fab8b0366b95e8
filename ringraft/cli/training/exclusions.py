"""``ringraft dataset exclude`` and ``include``, and how exclusions are shown."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.output import games_in_files, plural
from ringraft.cli.support.request import DRY_RUN

if TYPE_CHECKING:
    from ringraft.responses.training import Exclusion, ExclusionChanged, Totals

HASH_CHARS = 12


def _range(_: click.Context, option: click.Parameter, value: str | None) -> list[int] | None:
    if value is None:
        return None
    found = re.fullmatch(r"([0-9]{1,12})(?:-([0-9]{1,12}))?", value)
    if found is None or int(found[1]) > int(found[2] or found[1]):
        noun = str(option.name).removesuffix("s")
        raise click.BadParameter(f"{value!r} is not a {noun} such as 41, or a range such as 41-45")
    return [int(found[1]), int(found[2] or found[1])]


SELECTION = (
    click.option("--node", shell_complete=completion.node_ids, help="The games that this worker played."),
    click.option("--item", metavar="ID", help="The games of this self-play item."),
    click.option("--file", metavar="NAME_OR_SHA256", help="The games of the item that has this file."),
    click.option("--generations", metavar="N[-M]", callback=_range, help="The games that these models played."),
    click.option("--version", type=click.IntRange(0), help="The games of this version of the game's code."),
    click.option("--positions", metavar="N[-M]", callback=_range, help="The items at these places in the dataset."),
    DRY_RUN,
)


def checked(fields: dict[str, Any]) -> dict[str, Any]:
    """Raises UsageError if nothing is selected."""
    if all(fields[name] is None for name in ("node", "item", "file", "generations", "version", "positions")):
        raise click.UsageError("say which games: give --node, --item, --file, --generations, --version or --positions")
    return {**fields, "dry_run": fields["dry_run"] or None}


def flags(rule: Exclusion) -> str:
    """The options that select what an exclusion covers."""
    if positions := rule["positions"]:
        return f"--positions {positions[0]}-{positions[1]}"
    span = rule["generations"] and "-".join(map(str, dict.fromkeys(rule["generations"])))
    values = {
        "--node": rule["node"],
        "--item": rule["item"],
        "--file": rule["file"] and rule["file"][:HASH_CHARS],
        "--generations": span,
        "--version": rule["version"],
        "--since": rule["since"],
    }
    return " ".join(f"{option} {value}" for option, value in values.items() if value is not None)


def reason(rule: Exclusion) -> str:
    return ": ".join(filter(None, ("banned" if rule["is_distrust"] else rule["file_name"], rule["why"])))


def lines(done: ExclusionChanged) -> list[str]:
    """What ``exclude`` or ``include`` changed."""
    is_excluding, would = done["status"] == "excluded", done["dry_run"]
    verb = f"would {done['status'][:-1]}" if would else done["status"]
    left = f"{plural(done['left_games'], 'game')} can be trained on, and {done['excluded']['games']} are excluded"
    report = [f"{done['dataset']}: {verb} {games_in_files(done['changed'])}; {'then ' * would}{left}"]
    if done["file"]:
        report.append(f"the file is {done['file']}")
    if not done["has_changed_rules"]:
        report.append("this exclusion exists already" if is_excluding else "no exclusion has these conditions")
    if is_excluding and not done["left_games"]:
        report.append("no games are left, so a training fails until there are new ones that are not excluded")
    if done["still_excluded"]["items"]:
        report.append(f"{games_in_files(done['still_excluded'])} of the selection stay excluded, until you run:")
        report += [f"  {_undoing(done['dataset'], rule)}" for rule in done["still_excluded_by"]]
    return report + uncounted(done["uncounted"])


def uncounted(left: Totals) -> list[str]:
    """A line if the counts leave out older games."""
    if not left["items"]:
        return []
    return [f"{games_in_files(left)} are older and not counted yet; ask again, or see ringraft status"]


def _undoing(dataset: str, rule: Exclusion) -> str:
    if rule["is_distrust"]:
        return f"ringraft node unban {rule['node']}"
    return f"ringraft dataset include {dataset} {flags(rule)}"

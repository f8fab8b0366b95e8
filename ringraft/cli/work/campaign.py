"""``ringraft campaign``: manages campaigns, which create items on demand until they reach a target."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import paginate, parse_pairs
from ringraft.cli.support.output import age, echo_err, print_json
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.work.requirements import with_requirements


@click.group()
def campaign() -> None:
    """Generate work items until a target is reached.

    A campaign creates an item whenever a worker asks for work, until it has reached a number of games or a rating.

    \b
    Examples:
      ringraft campaign create selfplay board_type=hex8 --target 100000
    """


@campaign.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--id", "campaign_id", help="The campaign's id. Default: generated.")
@click.option("--target", type=click.IntRange(1), help="Stop after this many games (see --unit). Default: no limit.")
@click.option("--unit", help="The field of an item's config that counts toward --target. Default: num_games.")
@click.option(
    "--item-units", type=click.IntRange(1), help="Games per item (see --unit). Default: enough for ten minutes."
)
@click.option("--priority", type=click.IntRange(0, 100), help="Priority of the items. Default: 50.")
@click.option(
    "--share",
    type=click.IntRange(1, 1000),
    help="Scheduling weight among campaigns of the same game and player count. Default: 10.",
)
@click.option("--max-attempts", type=click.IntRange(1), help="Attempts before an item fails and is replaced.")
@click.option("--timeout-s", type=click.FloatRange(0, min_open=True), help="Time limit of one attempt, in seconds.")
@with_requirements
@click.option("--until-elo", type=int, help="Stop when an agent reaches this Elo rating in the campaign's game.")
@click.option("--sprt", metavar="ELO0,ELO1", help="Stop when the sequential test (SPRT) with these Elo bounds ends.")
@click.option(
    "--min-games", type=click.IntRange(1), help="New games that a training campaign needs before each training run."
)
@click.option("--cooldown-s", type=click.FloatRange(0), help="Minimum seconds between the runs of a training campaign.")
@click.option(
    "--window", type=click.IntRange(1, 256), help="Train on the games of this many of the newest self-play items."
)
@click.option(
    "--window-games", type=click.IntRange(1), help="Train on the newest self-play items that hold this many games."
)
@click.option("--experiment", help="Use this experiment's games and models instead of those of the game itself.")
@cluster_command
async def create(target_: Target, **given: Any) -> int:
    """Create a campaign and print its id.

    A training campaign creates an item whenever --min-games and --cooldown-s are satisfied.

    \b
    Examples:
      ringraft campaign create selfplay board_type=hex8 --target 100000
      ringraft campaign create training board_type=hex8 --min-games 2000
    """
    body = _body(given)
    async with target_.client() as client:
        done = await client.post("/campaigns", body, key=client.new_key())
    if target_.as_json:
        print_json(done)
    else:
        print(done["campaign_id"])
        if done["status"] == "exists":
            echo_err("an identical campaign already exists; nothing was changed")
        for warning in done.get("warnings", ()):
            echo_err(f"warning: {readable(warning)}")
    return ExitCode.OK


def _body(given: dict[str, Any]) -> dict[str, Any]:
    plain = ("campaign_id", "target", "unit", "item_units", "priority", "share", "max_attempts", "timeout_s")
    body: dict[str, Any] = {"work_type": given["work_type"], "config": dict(parse_pairs(given["config"]))}
    body |= {name: given[name] for name in (*plain, "experiment") if given[name] is not None}
    if given["requirements"]:
        body["requirements"] = given["requirements"]
    stop: dict[str, Any] = {"elo": given["until_elo"]} if given["until_elo"] is not None else {}
    if given["sprt"] is not None:
        stop["sprt"] = _sprt(given["sprt"])
    rule = {
        name: given[name] for name in ("min_games", "cooldown_s", "window", "window_games") if given[name] is not None
    }
    return body | ({"stop": stop} if stop else {}) | ({"training": rule} if rule else {})


def _sprt(text: str) -> dict[str, float]:
    parts = text.split(",")
    try:
        elo0, elo1 = (float(part) for part in parts)
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"--sprt {text}: expected ELO0,ELO1, such as 0,50") from None
    return {"elo0": elo0, "elo1": elo1}


@campaign.command("list")
@cluster_command
@watchable
async def list_campaigns(target: Target) -> int:
    """List campaigns.

    DONE is the completed units of work, such as games. LIVE is the number of unfinished items, and OPEN is their units.

    \b
    Examples:
      ringraft campaign list
    """
    async with target.client() as client:
        found = [one async for one in paginate(client, {}, None, "/campaigns")]
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        _table(found)
    return ExitCode.OK


def _table(found: list[dict[str, Any]]) -> None:
    rows = [
        (one["campaign_id"], one["work_type"], one["class"], "HELD" if _is_held(one) else one["state"], one["done"],
         one["open"], one["target"], one["unit"], one["items"]["live"], one["items"]["failed"], age(one["created_at"]))
        for one in found
    ]  # fmt: skip
    columns = (
        "CAMPAIGN",
        "TYPE",
        "CONFIG",
        "STATE",
        "DONE#",
        "?OPEN#",
        "TARGET#",
        "?UNIT",
        "LIVE#",
        "FAILED#",
        "?AGE#",
    )
    print_table(columns, rows, empty="no campaigns")


def _is_held(one: dict[str, Any]) -> bool:
    return bool(one["held"]) and one["state"] == "ACTIVE"


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
@watchable
async def show(target: Target, campaign_id: str) -> int:
    """Show a campaign's progress.

    \b
    Examples:
      ringraft campaign show hex8-selfplay
    """
    async with target.client() as client:
        found = await client.get(f"/campaigns/{campaign_id}")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    _table([found])
    if found["why"]:
        echo_err(readable(found["why"]))
    if _is_held(found):
        echo_err("held: enough other work is queued, so campaigns create items only for idle nodes")
    rule = found["training"]
    if rule is not None:
        echo_err(
            f"training has {rule['new_games']} of the {rule['min_games']} new games it needs, and {rule['files']} files"
        )
    return ExitCode.OK


async def _change(target: Target, campaign_id: str, verb: str, body: dict[str, Any] | None = None) -> int:
    async with target.client() as client:
        done = await client.post(f"/campaigns/{campaign_id}/{verb}", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['campaign_id']} is {done['status']}")
    return ExitCode.OK


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def pause(target: Target, campaign_id: str) -> int:
    """Stop creating items; running items continue.

    \b
    Examples:
      ringraft campaign pause hex8-selfplay
    """
    return await _change(target, campaign_id, "pause")


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def resume(target: Target, campaign_id: str) -> int:
    """Resume a paused campaign.

    \b
    Examples:
      ringraft campaign resume hex8-selfplay
    """
    return await _change(target, campaign_id, "resume")


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def cancel(target: Target, campaign_id: str) -> int:
    """Cancel a campaign and its unfinished items.

    \b
    Examples:
      ringraft campaign cancel hex8-selfplay
    """
    return await _change(target, campaign_id, "cancel")


@campaign.command("target")
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@click.argument("units", metavar="UNITS|none")
@cluster_command
async def change_target(target: Target, campaign_id: str, units: str) -> int:
    """Change a campaign's target, or remove it with "none".

    \b
    Examples:
      ringraft campaign target hex8-selfplay 500000
    """
    if units != "none" and not units.isdecimal():
        raise CommandFailed(ExitCode.USAGE, f"{units}: expected a whole number, or 'none' to remove the target")
    return await _change(target, campaign_id, "target", {"target": None if units == "none" else int(units)})

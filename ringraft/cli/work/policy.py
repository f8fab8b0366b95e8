"""The ``ringraft work`` commands that control scheduling: pausing, weights, limits, shares and quarantine."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import ago, render, wants_csv, wants_ids
from ringraft.cli.support.quantity import Quantity
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import Commands, Rows
from ringraft.cli.support.tables import print_table
from ringraft.client.policy import Policy

if TYPE_CHECKING:
    from ringraft.responses.scheduling import (
        DefaultShare,
        NodeLimit,
        Quarantine,
        ResourceShares,
        Shares,
        TypeChanged,
        Weights,
    )


def _type_changed(done: TypeChanged) -> str:
    return f"{done['work_type']} is {done['status']}"


WORK_TYPE = click.argument("work_type", shell_complete=completion.work_types)
commands = Commands(Policy)
pause = commands.write("pause", Policy.pause,
                       "Stop starting items of a type.\n\nRunning ones continue, but engines stop.",
                       _type_changed, example="work pause selfplay", options=[WORK_TYPE])  # fmt: skip
resume = commands.write("resume", Policy.resume, "Resume a paused work type.", _type_changed,
                        example="work resume selfplay", options=[WORK_TYPE])  # fmt: skip


@click.command()
@click.option(
    "--type",
    "types",
    multiple=True,
    metavar="TYPE=WEIGHT",
    help="Set a work type's relative share of the workers. Repeatable.",
)
@click.option(
    "--variant",
    "variants",
    multiple=True,
    metavar="VARIANT=WEIGHT",
    help="Set the relative share of the workers for a game variant, such as hex8_2p. Repeatable.",
)
@cluster_command
async def weights(target: Target, types: tuple[str, ...], variants: tuple[str, ...]) -> None:
    """Show or set the weights of work types and variants.

    Workers are shared between work types and variants in proportion to their weights. A WEIGHT is 1 to 100, and the
    default is 10.

    \b
    Examples:
      ringraft work weights --type training=30 --variant hex8_2p=20
    """
    answer = await Policy(target.client).weights(dict(map(_weight, types)), dict(map(_weight, variants)))
    warn(answer.get("warnings", ()))
    render(answer, _print_weights, f"the default weight is {answer['default']}")


def _print_weights(answer: Weights) -> None:
    kinds = {"types": answer["types"], "variants": answer["configs"]}
    rows = [(kind, name, weight) for kind, by_name in kinds.items() for name, weight in by_name.items()]
    print_table(("^KIND", "=!NAME", "WEIGHT#"), rows, empty="no scheduling weights are set")
    if answer.get("in_force") and not wants_ids() and not wants_csv():
        in_force = [
            (row["submitter"], row["work_type"], row["variant"], f"{row['weight']:g}", *_share_texts(row))
            for row in answer["in_force"]
        ]
        click.echo()
        print_table(("SUBMITTER", "TYPE", "VARIANT", "WEIGHT IN FORCE#", "GPU TIME#", "CPU TIME#"), in_force)


def _share_texts(row: ResourceShares) -> list[str]:
    gpu = f"{row['gpu_share']:.0%}" if "gpu_share" in row else ""
    cpu = f"{row['cpu_share']:.0%}" if "cpu_share" in row else ""
    return [gpu, cpu]


def _weight(word: str) -> tuple[str, int]:
    name, _, number = word.rpartition("=")
    if not name or not number.isascii() or not number.isdigit():
        raise click.UsageError(f"{word!r}: expected NAME=NUMBER")
    return name, int(number)


@click.command()
@click.option(
    "--set",
    "given",
    multiple=True,
    metavar="TYPE=LIMIT",
    help="Limit the running items of a work type per node; TYPE=none removes the limit. Repeatable.",
)
@click.option("--node", help="Set the limit for this node. Default: every node without its own limit.")
@cluster_command
async def limits(target: Target, given: tuple[str, ...], node: str | None) -> None:
    """Show or limit how many items a node runs at once.

    \b
    Examples:
      ringraft work limits --set selfplay=4
      ringraft work limits --set training=1 --node gpu-1
    """
    answer = await Policy(target.client).limits([{"node_id": node, **_limit(word)} for word in given])
    warn(dict.fromkeys(warning for row in answer["items"] for warning in row.get("warnings", ())))
    render(answer, LIMITS.items)


LIMITS: Rows[NodeLimit] = Rows(
    {
        "NODE": lambda row: row["node_id"] or "every node",
        "!TYPE": lambda row: row["work_type"],
        "LIMIT#": lambda row: row["limit"],
        "RUNNING~": lambda row: ", ".join(f"{name} {count}" for name, count in row["held"].items() if count),
    },
    "no limits on running items are set",
)


def _limit(word: str) -> dict[str, str | int | None]:
    name, _, number = word.rpartition("=")
    if not name or not (number == "none" or (number.isascii() and number.isdigit())):
        raise click.UsageError(f"{word!r}: expected TYPE=NUMBER or TYPE=none")
    return {"work_type": name, "limit": None if number == "none" else int(number)}


@click.command()
@click.option("--set", "submitter", metavar="NAME", help="The submitter to change, or '*' for the default.")
@click.option("--weight", metavar="N", help="Scheduling weight relative to other submitters. Default: 10.")
@click.option(
    "--items",
    metavar="N",
    help="The submitter's maximum of unfinished items; more are refused. Those that a running loop or "
    "plan adds count too, but are never refused.",
)
@click.option("--leases", metavar="N", help="The submitter's maximum of running items; more wait.")
@cluster_command
async def shares(target: Target, submitter: str | None, **parts: str | None) -> None:
    """Show or set each submitter's weight and quotas.

    The value "none" removes a setting.

    \b
    Examples:
      ringraft work shares --set alice --weight 20 --leases 8
    """
    given = {name: _number(name, word) for name, word in parts.items() if word is not None}
    if bool(given) != (submitter is not None):
        raise click.UsageError("give --set NAME together with --weight, --items or --leases")
    answer = await Policy(target.client).shares([{"submitter": submitter, **given}] if given else ())
    warn(answer.get("warnings", ()))
    render(answer, _print_shares)


def _print_shares(answer: Shares) -> None:
    rows: list[tuple[object, ...]] = []
    for share in answer["items"]:
        rows.append((share["submitter"], *_quota_cells(share, share["items"], share["leases"]), *_share_texts(share)))
    if not wants_ids():
        rows.append(("(default)", *_quota_cells(answer["default"], "", ""), "", ""))
    print_table(
        ("SUBMITTER", "WEIGHT#", "ITEMS#", "MAX ITEMS#", "LEASES#", "MAX LEASES#", "GPU TIME#", "CPU TIME#"), rows
    )


def _quota_cells(share: DefaultShare, items: int | str, leases: int | str) -> tuple[object, ...]:
    return share["weight"], items, _limit_text(share["items_max"]), leases, _limit_text(share["leases_max"])


def _number(name: str, word: str) -> int | None:
    if not (word == "none" or (word.isascii() and word.isdigit())):
        raise click.UsageError(f"--{name} {word!r}: expected a number or none")
    return None if word == "none" else int(word)


def _limit_text(value: int | None) -> Quantity:
    return Quantity.of("none" if value is None else str(value), limit=value)


QUARANTINED: Rows[Quarantine] = Rows(
    {
        "TYPE": lambda row: row["work_type"],
        "!VARIANT": lambda row: row["config"],
        "STATE": lambda row: "held" if row["is_held"] else "suspected",
        "?SINCE": lambda row: ago(row["since"]),
        "FAILURES#": lambda row: row["failures"],
        "?NODES": lambda row: ", ".join(row["nodes"]),
        "ERROR~": lambda row: row["error"],
    },
    "no game variant is quarantined for repeated failures",
)
quarantine = commands.read(
    "quarantine", Policy.quarantine, "List the game variants whose items fail repeatedly.\n\n"
    "A variant is quarantined (STATE held) after several items in a row failed soon after their start. Its items are "
    'not started until you run "work unquarantine". A suspected variant has too few failures for that, and still runs.',
    QUARANTINED.items,
    example="work quarantine",
)  # fmt: skip
unquarantine = commands.write(
    "unquarantine", Policy.unquarantine, "Resume a game variant that was quarantined after failures.",
    lambda done: f"{done['work_type']}/{done['config']} is no longer in quarantine",
    example="work unquarantine selfplay hex8_2p",
    options=[WORK_TYPE, click.argument("config")],
)  # fmt: skip

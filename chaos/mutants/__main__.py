"""``python -m chaos.mutants``: lists the planted bugs and measures how soon the simulator finds them."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import click
from rich.console import Console
from rich.markdown import Markdown
from rich.table import Table

from chaos.mutants.catalogue import MUTANTS
from chaos.mutants.search import SEEDS_APART, Search, SearchResult, record, recorded, render, run_searches
from chaos.sim.plan import MODES

console = Console()


@click.group()
def main() -> None:
    """Test the simulator with planted bugs."""


@main.command("list")
def list_all() -> None:
    """List the planted bugs."""
    table = Table("mutant", "bug", "guarantee broken")
    for mutant in MUTANTS.values():
        table.add_row(mutant.name, mutant.description, mutant.breaks)
    console.print(table)


@main.command()
@click.argument("names", nargs=-1, type=click.Choice(list(MUTANTS)), metavar="[NAME]…")
@click.option("--jobs", type=int, default=os.cpu_count() or 1, show_default=True)
@click.option("--starts", type=click.IntRange(1), default=3, show_default=True, help="Independent searches per bug.")
@click.option("--seeds-max", type=int, default=3000, show_default=True, help="Give up after this many seeds.")
@click.option("--seconds", type=float, default=60.0, show_default=True, help="Simulated seconds with faults per seed.")
@click.option("--from", "first", type=int, default=0, show_default=True, help="The first seed to try.")
@click.option("--nodes", type=click.Choice(["1", "3", "5"]), help="Number of voters. Default: drawn from the seed.")
@click.option("--mode", type=click.Choice(MODES), help="Consensus mode. Default: drawn from the seed.")
@click.option("--record", "path", type=click.Path(path_type=Path), help="Append each result as a line of JSON.")
def run(
    names: tuple[str, ...],
    jobs: int,
    starts: int,
    seeds_max: int,
    seconds: float,
    first: int,
    nodes: str | None,
    mode: str | None,
    path: Path | None,
) -> None:
    """Search for the named bugs, or for all. Exits with status 1 if any search did not find its bug."""
    chosen = names or tuple(MUTANTS)
    voters = int(nodes) if nodes else None
    searches = [
        Search(name, first + start * SEEDS_APART, seeds_max, seconds, voters, mode)
        for start in range(starts)
        for name in chosen
    ]
    results: dict[str, list[SearchResult]] = {name: [] for name in chosen}
    for result in run_searches(searches, jobs=jobs):
        results[result.mutant].append(result)
        if path is not None:
            record(path, f"python -m chaos.mutants {shlex.join(sys.argv[1:])}", result)
        found = "not caught" if result.rule is None else f"{result.rule} at seed {result.seed}: {result.told[:160]}"
        click.echo(f"{result.mutant}: {result.seeds} seeds: {found}", err=True)
    console.print(Markdown(render(results)))
    sys.exit(any(result.rule is None for mutant_results in results.values() for result in mutant_results))


@main.command()
@click.argument("path", type=click.Path(exists=True, path_type=Path))
def table(path: Path) -> None:
    """Print the latest recorded results as a Markdown table."""
    click.echo(render(recorded(path)))


if __name__ == "__main__":
    main()

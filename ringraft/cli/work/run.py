"""``ringraft run``: the command line of ``Queue.run``, with progress bars and the programs' output."""

from __future__ import annotations

import asyncio
import shlex
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.base.byte_sizes import format_bytes
from ringraft.cli.support import items
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import (
    count_bar,
    echo,
    echo_err,
    escape_controls,
    log_text,
    plural,
    print_ids,
    render,
    transfer_bar,
    wants_document,
    wants_ids,
)
from ringraft.cli.support.reasons import warn
from ringraft.cli.support.request import FORCE
from ringraft.cli.work import from_file
from ringraft.cli.work.compare import print_if_comparable
from ringraft.cli.work.output import announce_attempt
from ringraft.cli.work.scheduling import with_scheduling
from ringraft.cli.work.submitting import adding_bar, local_errors, program_options
from ringraft.cli.work.variables import read_variables
from ringraft.cli.work.warnings import REQUEST_S
from ringraft.client import ClientError
from ringraft.client.nodes import Nodes
from ringraft.client.outages import outlasting_outages
from ringraft.items import large_folders, not_kept

if TYPE_CHECKING:
    from ringraft.client import Client, Job, Queue
    from ringraft.responses.work import WorkItem

FOLLOWED_MAX = 32
"""The most items whose output is streamed at once. The next item's output starts when one of them finishes."""
ROWS_SHOWN = 100
"""After waiting for an array with more items than this, only the items that did not complete are listed."""
FAILURES_SHOWN = 10
LARGE_FOLDERS_SHOWN = 5
LINE_CHARS_MAX = 65_536
"""When output lines are prefixed with their item, a line longer than this is printed in parts."""


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, metavar="-- COMMAND…")
@program_options
@click.option(
    "--array",
    metavar="1-100",
    help="Add one item per number, which replaces {index}. Other forms: 0-90:10 (step 10) and 1,3,5-7.",
)
@click.option(
    "--each",
    metavar="FILE",
    help="Add one item per row of a CSV or JSON Lines file (- for stdin). Cells replace {COLUMN}.",
)
@from_file.COMMAS
@with_scheduling
@click.option("--wait", is_flag=True, help="Wait for the items. Exit 3 unless all complete.")
@items.WAIT_S
@click.option("-f", "--follow", is_flag=True, help="Like --wait, and print the output. Ctrl-C detaches.")
@click.option("--download", type=click.Path(file_okay=False, path_type=Path), metavar="DIR",
              help="Wait, then download the command's files into DIR (an array: DIR/WORK_ID).")  # fmt: skip
@FORCE
@cluster_command
async def run(
    target: Target,
    wait: bool,
    wait_s: float | None,
    follow: bool,
    download: Path | None,
    force: bool,
    fields: dict[str, Any],
    **given: Any,
) -> int:
    """Run a command on the workers.

    The command is run without a shell. {out} is replaced by a directory for results, and {checkpoint} by one that the
    next attempt gets back. In an array, {index} and {COLUMN} are replaced too. Other braces are left unchanged. The
    files of both directories, and the new ones of the working directory, become the item's artifacts. Prints the
    item's id, or an array's group name.

    Needs the role developer or admin, and workers with worker.allow_code.

    \b
    Examples:
      ringraft run --follow -- nvidia-smi
      ringraft run --workdir . --each sweep.csv --download results -- python3 train.py --lr {lr} --out {out}
      ringraft run --workdir . --nodes 2 --gpus 1 --follow -- torchrun train.py
    """
    from ringraft.client import Queue

    if force and download is None:
        raise click.UsageError("--force lets --download overwrite files, so give --download DIR too")
    if download is not None:
        with local_errors():
            # Fail now, not after hours of waiting.
            await asyncio.to_thread(download.mkdir, parents=True, exist_ok=True)
    queue = Queue(target.client)
    job = await _submit(queue, fields=fields, **given)
    warn(job.warnings)
    if "gpu" not in fields.get("requirements", {}) and await _has_gpus(target.client):
        echo_err("note: this job sees no GPU; --gpus 1 would give it one")
    if not (wait or follow or download) and wait_s is None:
        render(_added(job), lambda _: _print_job(job))
        return ExitCode.OK
    echo_err(f"added {_name(job)}, waiting")
    with _detaching(job), outlasting_outages():
        async with items.within(wait_s), items.explaining_delay(target.client, job.work_ids, job.group):
            if follow:
                await _follow(queue, job, fields.get("gang", {}).get("size", 1))
            with count_bar("finished") as progress:
                ended = [item.raw for item in await queue.wait_all(job, progress=progress)]
        files, fault = ([], None) if download is None else await _download(queue, job, ended, download, force)
    is_compared = not follow and await print_if_comparable(target, ended)
    answer = {"group": job.group, "items": ended} | ({} if download is None else {"files": files})
    render(answer, lambda _: _print_outcome(job, ended, is_followed=follow, is_compared=is_compared))
    for warning in not_kept.warnings_of(ended):
        echo_err(f"warning: {escape_controls(warning)}")
    _name_large_folders(ended)
    if fault is not None:
        raise CommandFailed(ExitCode.ERROR, f"{fault}. To try again: ringraft work download {_selector(job)} --to DIR")
    return items.exit_code_of(ended)


async def _has_gpus(client: Client) -> bool:
    """Whether a running worker has a GPU. The job is added already, so a failed request is no error."""
    try:
        nodes = await Nodes(client, deadline_s=REQUEST_S).all()
    except ClientError:
        return False
    return any(node["gpus"] and node["state"] == "alive" and "worker" in node["roles"] for node in nodes)


def _name_large_folders(found: Sequence[WorkItem]) -> None:
    """Name each folder once, with the first item that has stored it."""
    stored: dict[str, list[tuple[str, large_folders.LargeFolder]]] = {}
    for item in found:
        for folder in large_folders.folders_of(item):
            stored.setdefault(folder.name, []).append((item["work_id"], folder))
    for (work_id, folder), *others in list(stored.values())[:LARGE_FOLDERS_SHOWN]:
        who = work_id + (f" and {len(others)} more" if others else "")
        name, size = escape_controls(folder.name), f"{plural(folder.files, 'file')}, {format_bytes(folder.size_bytes)}"
        option = f"--discard {shlex.quote(f'/{name}')}"
        echo_err(f"note: stored from {who}: {name} ({size}); if you do not need it, add {option}")


async def _submit(
    queue: Queue,
    env: tuple[str, ...],
    env_files: tuple[Path, ...],
    each: str | None,
    commas: Any,
    secrets: tuple[str, ...],
    fields: dict[str, Any],
    **program: Any,
) -> Job:
    variables = read_variables(env, env_files, secrets)
    rows = None if each is None else from_file.read(each, commas)
    with local_errors(), adding_bar() as progress:
        try:
            return await queue.run(env=variables, secrets=secrets, each=rows, progress=progress, **program, **fields)
        except BaseException as error:
            for note in getattr(error, "__notes__", ()):
                echo_err(note)
            raise


def _name(job: Job) -> str:
    return f"{plural(len(job.work_ids), 'item')} in the group {job.group}" if job.is_array else job.work_ids[0]


def _selector(job: Job) -> str:
    """The arguments that name the job in ``ringraft work`` commands."""
    return f"--group {shlex.quote(job.group)}" if job.is_array else job.work_ids[0]


def _added(job: Job) -> dict[str, Any]:
    return {"group": job.group, "items": [{"work_id": work_id} for work_id in job.work_ids]}


def _print_job(job: Job) -> None:
    if wants_ids() or not job.is_array:
        print_ids(job.work_ids)
    else:
        echo(job.group)
        echo_err(f"added {_name(job)}; next: ringraft work wait {_selector(job)}")


@contextmanager
def _detaching(job: Job) -> Iterator[None]:
    """On Ctrl-C or an error, print that the job keeps running, and the commands that reattach to it or cancel it."""
    try:
        yield
    except BaseException:
        render(_added(job))
        resume = f"wait {_selector(job)}" if job.is_array else f"logs --follow {_selector(job)}"
        echo_err(
            "",
            f"detached from {_name(job)}; nothing was cancelled\n"
            f"  to attach again: ringraft work {resume}\n"
            f"  to cancel:       ringraft work cancel {_selector(job)}",
        )
        raise


async def _follow(queue: Queue, job: Job, ranks: int) -> None:
    """Stream the output of every item and gang member. If there are several, each line is prefixed with its source."""
    from ringraft.client.output import follow_log

    stream = sys.stderr if wants_document() else sys.stdout

    def write(text: str) -> None:
        stream.write(log_text(text) if stream.isatty() else text)
        stream.flush()

    sources = ((work_id, rank) for work_id in job.work_ids for rank in range(ranks))

    async def follow_next() -> None:
        for work_id, rank in sources:
            labels = [work_id] * job.is_array + [f"rank {rank}"] * (ranks > 1)
            prefix, rest = f"[{' '.join(labels)}] " if labels else "", ""
            async for text in follow_log(queue.client, work_id, None, rank, partial(announce_attempt, prefix=prefix)):
                if not labels:
                    write(text)
                    continue
                *lines, rest = (rest + text).split("\n")
                if len(rest) > LINE_CHARS_MAX:
                    lines, rest = [*lines, rest], ""
                write("".join(f"{prefix}{line}\n" for line in lines))
            if rest:
                write(f"{prefix}{rest}\n")

    followers = [asyncio.create_task(follow_next()) for _ in range(FOLLOWED_MAX)]
    try:
        await asyncio.gather(*followers)
    finally:
        for follower in followers:
            follower.cancel()
        await asyncio.gather(*followers, return_exceptions=True)


async def _download(
    queue: Queue, job: Job, ended: Sequence[WorkItem], to: Path, force: bool
) -> tuple[list[str], str | None]:
    """Return the paths of the saved files, and what says which others were not saved."""
    from ringraft.client import artifacts

    with local_errors(), transfer_bar("downloading") as progress:
        saved, warnings, fault = await artifacts.download_items(
            queue.client, ended, to, progress, by_item=job.is_array, force=force
        )
    for warning in warnings:
        echo_err(f"warning: {warning}")
    echo_err(f"{plural(len(saved), 'file')} in {to}")
    return [str(artifact.path) for artifact in saved], fault


def _print_outcome(job: Job, ended: Sequence[WorkItem], *, is_followed: bool, is_compared: bool) -> None:
    """Print the results of the job's items.

    After ``--follow`` only stderr is used, so stdout has just the programs' output.
    """
    failed = [item for item in ended if item["state"] != "COMPLETED"]
    if not is_followed and not is_compared and len(ended) <= ROWS_SHOWN:
        items.print_outcomes(ended)
    else:
        for item in failed[:FAILURES_SHOWN]:
            echo_err(f"{item['work_id']} {item['state']}" + (f": {item['error']}" if item["error"] else ""))
    if job.is_array and not is_compared:
        counts = ", ".join(f"{count} {state}" for state, count in Counter(item["state"] for item in ended).items())
        echo_err(f"{job.group}: {counts}")
    if failed and job.is_array:
        echo_err(
            f"to try again: ringraft work retry {_selector(job)}",
            f"with new code: ringraft work rerun {_selector(job)} --workdir DIR --resume",
        )

"""What ``ringraft fleet`` installs: built from a checkout as it goes, or before, and signed."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, options
from ringraft.fleet.release import CannotBuild, Release, Source, make_release
from ringraft.fleet.signing import NotSigned, check, make_key, read_release, sign, write_note
from ringraft.tls.authority import write

KEY = Path("release.key")
SOURCE = (
    click.option("--source", type=click.Path(path_type=Path), metavar="DIR", default=Path(),
                 help="The checkout whose wheel and locks are taken; this directory."),
    click.option("--commit", metavar="REF",
                 help="Build from this commit of the checkout; its files as they are without it."),
    click.option("--wheel", type=click.Path(path_type=Path), metavar="FILE", help="A wheel that was built before."),
    click.option("--locks", type=click.Path(path_type=Path), metavar="DIR",
                 help="The locks run.txt and build.txt; requirements/ of the checkout."),
    click.option("--ship-wheels", is_flag=True, help="For machines without network: fetch all wheels here, send them."),
    click.option("--wheels", type=click.Path(path_type=Path), metavar="DIR",
                 help="The same with wheels that lie in a directory already; nothing is fetched anywhere."),
)  # fmt: skip
RELEASE = (
    *SOURCE,
    click.option("--release", type=click.Path(path_type=Path), metavar="FILE",
                 help="What ringraft fleet build made, its signature beside it; nothing is built here."),
    click.option("--release-key", type=click.Path(path_type=Path), metavar="FILE",
                 help="The public key that it is signed with; machines keep it, and take no other releases then."),
)  # fmt: skip


@click.command()
@click.argument("path", type=click.Path(path_type=Path), default=KEY, metavar="[FILE]")
def key(path: Path) -> int:
    """Make a key to sign releases with: FILE (release.key) for nobody but you, FILE.pub for who deploys them."""
    public = path.with_name(path.name + ".pub")
    if path.exists() or public.exists():
        raise CommandFailed(ExitCode.USAGE, f"{path} or {public} is there already, and was left alone")
    made, shown = make_key()
    try:
        write(path, made, is_secret=True)
        write(public, shown, is_secret=False)
    except OSError as fault:
        raise CommandFailed(ExitCode.ERROR, f"{fault.filename} cannot be written: {fault.strerror}") from None
    echo_err(f"{path} signs releases, keep it here; {public} goes to who deploys them")
    return ExitCode.OK


@click.command()
@click.option("--key", "key_file", type=click.Path(path_type=Path), default=KEY, show_default=True, metavar="FILE",
              help="What to sign with; ringraft fleet key makes it.")  # fmt: skip
@click.option("--out", type=click.Path(path_type=Path), default=Path("dist"), show_default=True, metavar="DIR",
              help="Where the release and its signature are put.")  # fmt: skip
@options(SOURCE)
def build(key_file: Path, out: Path, **source: Any) -> int:
    """Build a release and sign it, for deploy, update and cover with --release. Prints its file."""
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        try:
            made = sign(asyncio.run(built(source, Path(workspace))), key_file.read_bytes())
            out.mkdir(parents=True, exist_ok=True)
            bundle = Path(shutil.move(made.bundle, out / made.bundle.name))
            write_note(replace(made, bundle=bundle))
        except OSError as fault:
            raise CommandFailed(ExitCode.USAGE, f"{fault.filename}: {fault.strerror}") from None
        except NotSigned as fault:
            raise CommandFailed(ExitCode.USAGE, f"{key_file}: {fault}") from None
    click.echo(bundle)
    return ExitCode.OK


async def release_of(given: dict[str, Any], workspace: Path) -> Release:
    """The release that the options name."""
    file, key_file = given["release"], given["release_key"]
    if file is None:
        if key_file is not None:
            raise click.UsageError("--release-key is for a release that was signed: name that with --release")
        return await built(given, workspace)
    if any(given[name] for name in ("commit", "wheel", "locks", "ship_wheels", "wheels")):
        raise click.UsageError("--release is built already; leave out what it is to be built from")
    try:
        release = await asyncio.to_thread(read_release, file)
        if key_file is not None:
            release = replace(release, key=key_file.read_text("ascii"))
            check(release, release.key or "")
    except (OSError, UnicodeDecodeError) as fault:
        raise CommandFailed(ExitCode.USAGE, f"--release-key {key_file} cannot be read: {fault}") from None
    except NotSigned as fault:
        raise CommandFailed(ExitCode.ERROR, f"nothing was done: {fault}") from None
    return release


async def built(given: dict[str, Any], workspace: Path) -> Release:
    """A release of a checkout or a wheel."""
    source = Source(
        checkout=given["source"].resolve(), commit=given["commit"], wheel=given["wheel"], locks=given["locks"],
        wheels=given["wheels"], ships_wheels=given["ship_wheels"],
    )  # fmt: skip
    try:
        return await make_release(source, workspace)
    except CannotBuild as error:
        raise CommandFailed(ExitCode.ERROR, str(error)) from None

"""The release that ``ringraft fleet`` installs: built from a checkout on demand, or built and signed beforehand."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack

import click

from ringraft.base.extras import missing_extra
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, options

if TYPE_CHECKING:
    from ringraft.fleet.release import Release

KEY = Path("release.key")
SOURCE = (
    click.option("--source", type=click.Path(path_type=Path), metavar="DIR", default=Path(),
                 help="The checkout to build from. Default: this directory."),
    click.option("--commit", metavar="REF",
                 help="Build this commit. Default: the working tree."),
    click.option("--wheel", type=click.Path(path_type=Path), metavar="FILE", help="Use this prebuilt wheel."),
    click.option("--locks", type=click.Path(path_type=Path), metavar="DIR",
                 help="Directory with run.txt and build.txt. Default: the checkout's, or else the wheel's."),
    click.option("--ship-wheels", is_flag=True, help="Download all wheels here, for machines without internet."),
    click.option("--wheels", type=click.Path(path_type=Path), metavar="DIR",
                 help="Like --ship-wheels, with the wheels in this directory; nothing is downloaded."),
)  # fmt: skip
RELEASE = (
    *SOURCE,
    click.option("--release", type=click.Path(path_type=Path), metavar="FILE",
                 help="A release from ringraft fleet build, with its signature beside it."),
    click.option("--release-key", type=click.Path(path_type=Path), metavar="FILE",
                 help="The signer's public key. Machines store it, and then accept only releases that it verifies."),
)  # fmt: skip


class SourceOptions(TypedDict):
    """The values of ``SOURCE``."""

    source: Path
    commit: str | None
    wheel: Path | None
    locks: Path | None
    ship_wheels: bool
    wheels: Path | None


class ReleaseOptions(SourceOptions):
    """The values of ``RELEASE``."""

    release: Path | None
    release_key: Path | None


@click.command()
@click.argument("path", type=click.Path(path_type=Path), default=KEY, metavar="[FILE]")
def key(path: Path) -> int:
    """Create a key pair for signing releases.

    Keep FILE (default: release.key) private. Give FILE.pub to those who deploy.

    \b
    Examples:
      ringraft fleet key
    """
    from ringraft.fleet.signing import make_key
    from ringraft.tls.authority import write

    public = path.with_name(path.name + ".pub")
    if path.exists() or public.exists():
        raise CommandFailed(ExitCode.USAGE, f"{path} or {public} already exists and was not changed")
    made, public_key = make_key()
    try:
        write(path, made, is_secret=True)
        write(public, public_key, is_secret=False)
    except OSError as fault:
        raise CommandFailed(ExitCode.ERROR, f"{fault.filename} cannot be written: {fault.strerror}") from None
    echo_err(f"wrote {path} (keep it private) and {public} (give it to those who deploy)")
    return ExitCode.OK


@click.command()
@click.option("--key", "key_file", type=click.Path(path_type=Path), default=KEY, show_default=True, metavar="FILE",
              help="The signing key from ringraft fleet key.")  # fmt: skip
@click.option("--out", type=click.Path(path_type=Path), default=Path("dist"), show_default=True, metavar="DIR",
              help="Directory for the release and its signature.")  # fmt: skip
@options(SOURCE)
def build(key_file: Path, out: Path, **source: Unpack[SourceOptions]) -> int:
    """Build and sign a release, and print its path.

    Pass the file to deploy, update or repair with --release.

    \b
    Examples:
      ringraft fleet build --commit main
    """
    from ringraft.fleet.signing import SignatureError, sign, write_signature

    if source["wheel"] is None and (hint := missing_extra("fleet", "hatchling")):
        raise CommandFailed(ExitCode.ERROR, f"building a wheel needs {hint}")
    require_path(key_file, option="--key")
    with tempfile.TemporaryDirectory(prefix="ringraft-fleet-") as workspace:
        try:
            made = sign(asyncio.run(build_release(source, Path(workspace))), key_file.read_bytes())
            out.mkdir(parents=True, exist_ok=True)
            bundle = Path(shutil.move(made.bundle, out / made.bundle.name))
            write_signature(replace(made, bundle=bundle))
        except OSError as fault:
            raise CommandFailed(ExitCode.USAGE, f"{fault.filename}: {fault.strerror}") from None
        except SignatureError as fault:
            raise CommandFailed(ExitCode.USAGE, f"{key_file}: {fault}") from None
    click.echo(bundle)
    return ExitCode.OK


def _build_options_in(given: SourceOptions) -> list[str]:
    values = {
        "--commit": given["commit"],
        "--wheel": given["wheel"],
        "--locks": given["locks"],
        "--ship-wheels": given["ship_wheels"],
        "--wheels": given["wheels"],
    }
    return [option for option, value in values.items() if value]


def release_options_in(given: ReleaseOptions) -> list[str]:
    """Return the options of ``RELEASE`` that have another value than their default."""
    values = {
        "--release": given["release"],
        "--release-key": given["release_key"],
        "--source": given["source"] != Path(),
    }
    return [*_build_options_in(given), *(option for option, value in values.items() if value)]


async def release_of(given: ReleaseOptions, workspace: Path) -> Release:
    """Read or build the release that the options describe."""
    from ringraft.fleet.signing import SignatureError, check, read_release

    file, key_file = given["release"], given["release_key"]
    if file is None:
        if key_file is not None:
            raise click.UsageError("--release-key requires --release")
        return await build_release(given, workspace)
    if _build_options_in(given):
        raise click.UsageError("--release cannot be used with options for building a release")
    require_path(file, option="--release", code=ExitCode.ERROR)
    if key_file is not None:
        require_path(key_file, option="--release-key")
    try:
        release = await asyncio.to_thread(read_release, file)
        if key_file is not None:
            release = replace(release, key=key_file.read_text("ascii"))
            check(release, release.key or "")
    except (OSError, UnicodeDecodeError) as fault:
        raise CommandFailed(ExitCode.USAGE, f"--release-key {key_file} cannot be read: {fault}") from None
    except SignatureError as fault:
        raise CommandFailed(ExitCode.ERROR, f"nothing was done: {fault}") from None
    return release


async def build_release(given: SourceOptions, workspace: Path) -> Release:
    """Build a release from a checkout or a wheel."""
    from ringraft.fleet.release import CannotBuild, Source, make_release

    for option, path, kind in (
        ("--source", given["source"], "directory"),
        ("--wheel", given["wheel"], "file"),
        ("--locks", given["locks"], "directory"),
        ("--wheels", given["wheels"], "directory"),
    ):
        if path is not None:
            require_path(path, option=option, kind=kind, code=ExitCode.ERROR)
    source = Source(
        checkout=given["source"].resolve(), commit=given["commit"], wheel=given["wheel"], locks=given["locks"],
        wheels=given["wheels"], ships_wheels=given["ship_wheels"],
    )  # fmt: skip
    try:
        return await make_release(source, workspace)
    except CannotBuild as error:
        raise CommandFailed(ExitCode.ERROR, str(error)) from None

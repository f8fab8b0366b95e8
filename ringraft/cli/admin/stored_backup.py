"""Lets a command take its backup from an object store instead of a file."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import click

from ringraft.cli.support.confirmation import Loss, confirm
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.output import echo_err, plural, transfer_bar, wants_document
from ringraft.games.outcomes import first_few
from ringraft.settings.store_url import SCHEME

STORE_OPTIONS = (
    click.option("--store-endpoint", metavar="URL", envvar="RINGRAFT_DATA__STORE_ENDPOINT",
                 help="For s3://…: the store's endpoint. Default: AWS_ENDPOINT_URL."),
    click.option("--store-credentials-file", type=click.Path(path_type=Path), metavar="FILE",
                 envvar="RINGRAFT_DATA__STORE_CREDENTIALS_FILE",
                 help="For s3://…: an AWS credentials file. Default: the AWS_ variables."),
)  # fmt: skip
THREAD_RETURN_S = 0.1
"""The time for obstore's thread to return after its last answer. If Python exits before that, the process aborts."""


@asynccontextmanager
async def _using_store(credentials_file: Path | None) -> AsyncIterator[None]:
    from ringraft.data.objects.access import BadAccess
    from ringraft.data.objects.bucket import CREDENTIALS_FIX, StoreFault

    try:
        yield
    except (BadAccess, StoreFault) as fault:
        used = "this shell's AWS_ variables" if credentials_file is None else f"the key in {credentials_file}"
        raise CommandFailed(ExitCode.ERROR, str(fault).replace(CREDENTIALS_FIX, f"check {used}")) from None
    finally:
        await asyncio.sleep(THREAD_RETURN_S)


def _require_store(store: str) -> None:
    if not store.startswith(SCHEME):
        raise click.UsageError(f"{store} is no object store; give the cluster's data.store, as s3://bucket/prefix")


async def stored_backups(
    store: str, endpoint: str | None, credentials_file: Path | None
) -> list[tuple[str, int, str | None]]:
    """The URL, the time in milliseconds and the cluster of each backup in a store, newest first."""
    _require_store(store)
    from ringraft.config import aws_variables
    from ringraft.data.objects.access import access_of
    from ringraft.data.objects.backups import find_backups, maker_of

    async with _using_store(credentials_file):
        bucket, backups = await find_backups(access_of(store, aws_variables(), endpoint, None, credentials_file))
        clusters = {}
        for newest in {one.folder: one for one in reversed(backups)}.values():
            if (maker := await maker_of(bucket, newest)) is not None:
                clusters[newest.folder] = maker.cluster_id
    return [
        (f"{bucket.access.url}/{one.key}", round(one.made_wall_s * 1000), clusters.get(one.folder)) for one in backups
    ]


async def remove_stored(
    url: str, cluster_id: str | None, endpoint: str | None, credentials_file: Path | None, *, yes: bool
) -> tuple[str, int]:
    """Remove one backup, or those of one folder. Returns the URL of their folder, and their number."""
    _require_store(url)
    from ringraft.config import aws_variables
    from ringraft.data.objects import backups
    from ringraft.data.objects.access import access_of
    from ringraft.data.objects.service import find_running_voter

    async def describe() -> Loss:
        """Raises CommandFailed if a running cluster would be left without a backup."""
        whole = [backup for backup in await backups.backups_in(bucket, folder) if backup.size_bytes]
        is_whole_folder = not backups.KEY.search(access.prefix) or set(whole) <= set(chosen)
        if is_whole_folder and (voter := await find_running_voter(bucket, folder, _print_wait)):
            fix = "stop its cluster first, or give the URL of one older backup from ringraft backup list"
            raise CommandFailed(ExitCode.ERROR, f"{voter} still writes to {folder_url}, so nothing was removed; {fix}")
        names = [backup.name for backup in reversed(chosen)]
        return Loss(place, [f"{len(chosen)} of {plural(len(whole), 'backup')}: {first_few(names)}"], names)

    async with _using_store(credentials_file):
        access = access_of(url, aws_variables(), endpoint, None, credentials_file)
        bucket, chosen = await backups.choose_backups(access, cluster_id)
        folder = chosen[0].folder
        folder_url = f"{bucket.access.url}/{folder}"
        maker = await backups.maker_of(bucket, chosen[-1])
        place = folder_url if maker is None else f"the cluster {maker.cluster_id} at {folder_url}"
        await confirm(f"Remove {plural(len(chosen), 'backup')} for good?", describe, yes=yes, loss=await describe())
        await backups.remove_backups(bucket, chosen)
    return folder_url, len(chosen)


def _print_wait(wait_s: float) -> None:
    if not wants_document():
        echo_err(f"a voter has just written to that folder; waiting up to {wait_s:.0f} s to see whether it has stopped")


async def local_backup(
    source: str, scratch: Path, endpoint: str | None, credentials_file: Path | None, region: str | None = None
) -> tuple[Path, str]:
    """Return the backup's file and its exact name. One in a store is downloaded into the directory ``scratch``."""
    if not source.startswith(SCHEME):
        require_path(Path(source), code=ExitCode.ERROR)
        return Path(source), str(Path(source))
    from ringraft.config import aws_variables
    from ringraft.data.objects.access import access_of
    from ringraft.data.objects.backups import download_newest
    from ringraft.rescue.backup import Writer

    path = scratch / "cluster.backup"
    try:
        async with _using_store(credentials_file):
            access = access_of(source, aws_variables(), endpoint, region, credentials_file)
            with transfer_bar("downloading the backup") as progress:
                url = await download_newest(access, path, Writer(), progress)
    except OSError as error:
        raise CommandFailed(ExitCode.ERROR, f"{path}: {error.strerror}; set TMPDIR to a disk with room") from None
    echo_err(f"the backup is {url}")
    return path, url


def voter_settings(origin: str, endpoint: str | None, credentials_file: Path | None) -> tuple[list[str], str]:
    """The arguments with which a voter reaches the store that has the backup ``origin``, and a note on what they lack.

    The voter may start in another shell, so they include what the ``AWS_`` variables gave, except for the key.
    """
    if not origin.startswith(SCHEME):
        return [], ""
    from ringraft.config import aws_variables
    from ringraft.data.objects.access import REGION, access_of

    access = access_of(origin.rsplit("/", 3)[0], aws_variables(), endpoint, None, credentials_file)
    settings = {
        "store": access.url,
        "store_endpoint": access.endpoint,
        "store_region": None if access.region == REGION else access.region,
        "store_credentials_file": credentials_file and credentials_file.absolute(),
    }
    words = [word for name, value in settings.items() if value for word in ("--set", f"data.{name}={value}")]
    note = "\n  the voter needs the key too: this shell's AWS_ variables, or --set data.store_credentials_file=FILE"
    return words, "" if credentials_file else note

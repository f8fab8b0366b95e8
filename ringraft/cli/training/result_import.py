"""``ringraft elo import``: gives each result of a file a key, and sends those that the cluster does not have.

A game with an id, moves or a time has the same key in every file. A bare result says too little for that: two files
with ``A,B,1-0`` need not have the same game. So its key is a hash of all bare results up to it, and an import's id is
that of its last one. A file then shares results only with the imports that it repeats or continues.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ringraft.base.rows import RowsError
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import count_bar, plural, print_ids, render
from ringraft.cli.support.reasons import warn
from ringraft.cli.training import result_files
from ringraft.cli.training.result_files import Entry, Evidence, ResultFile
from ringraft.client import ApiError
from ringraft.client.ratings import Ratings
from ringraft.training.ratings.imports import BATCH_MAX, ID_PREFIX, KEY_DIGITS

AT_ONCE: Final = 4
"""Batches in flight. They share the leader's wait for its archive."""
ID_DIGITS: Final = 12
SUFFIX_DIGITS: Final = 4
"""They tell apart the imports that have the same bare results."""


@dataclass(slots=True)
class Keyed:
    """A file's results by key, in the file's order."""

    import_id: str
    entries: dict[str, Entry]


@dataclass(slots=True)
class Answers:
    """What the cluster has answered to all batches."""

    variant: str = ""
    import_id: str = ""
    known: dict[str, str] = field(default_factory=dict)
    """By key, the import or item from which the cluster had a result."""
    excluded: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)


def _hashed(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:KEY_DIGITS]


def _id_of(key: str) -> str:
    return ID_PREFIX + key[:ID_DIGITS]


def with_keys(entries: Sequence[Entry], scope: str, branch: str = "") -> Keyed:
    """Another ``scope`` gives all results other keys, and another ``branch`` the bare ones."""
    keyed: dict[str, Entry] = {}
    copies = Counter[str]()
    last_bare = ""
    for entry in entries:
        if entry.evidence is Evidence.NONE:
            key = last_bare = _hashed(scope, branch, last_bare, entry.fingerprint)
        else:
            copies[entry.fingerprint] += entry.evidence is Evidence.DETAILS
            key = _hashed(scope, entry.fingerprint, copies[entry.fingerprint])
        keyed.setdefault(key, entry)
    of_all = _hashed(*keyed)
    import_id = _id_of(last_bare or of_all)
    if last_bare and copies:
        import_id += of_all[:SUFFIX_DIGITS]
    return Keyed(import_id, keyed)


class Parting(NamedTuple):
    """The first bare result in which a file differs from an earlier import that begins like it."""

    key: str
    line: int
    earlier_id: str


def find_parting(keyed: Keyed, known: dict[str, str]) -> Parting | None:
    """Return None if the file is new, or repeats or continues an earlier one."""
    bare = [key for key, entry in keyed.entries.items() if entry.evidence is Evidence.NONE]
    shared = max((number for number, key in enumerate(bare, 1) if key in known), default=0)
    if shared in (0, len(bare)):
        return None
    earlier_id = known[bare[shared - 1]]
    if earlier_id[: len(ID_PREFIX) + ID_DIGITS] in map(_id_of, bare):
        return None
    return Parting(bare[shared], keyed.entries[bare[shared]].line, earlier_id)


@dataclass(frozen=True, slots=True)
class Sender:
    ratings: Ratings
    game: str
    file: ResultFile
    scope: str
    progress: Callable[[int, int], None]

    async def send(self, import_id: str, entries: dict[str, Entry], *, done: int = 0, **fields: Any) -> Answers:
        """Send results in batches. The progress bar has ``done`` results before them."""
        answers, keys = Answers(), list(entries)
        batches = [keys[first : first + BATCH_MAX] for first in range(0, len(keys), BATCH_MAX)]
        for first in range(0, len(batches), AT_ONCE):
            requests = (
                self._send_batch(import_id, {key: entries[key] for key in batch}, answers, fields)
                for batch in batches[first : first + AT_ONCE]
            )
            for outcome in await asyncio.gather(*requests, return_exceptions=True):
                if outcome is not None:
                    raise outcome
            self.progress(done + min(len(keys), (first + AT_ONCE) * BATCH_MAX), done + len(keys))
        return answers

    async def _send_batch(
        self, import_id: str, batch: dict[str, Entry], answers: Answers, fields: dict[str, Any]
    ) -> None:
        """Send a batch, in halves if it is too large for one item."""
        results = [{"key": key, **entry.fields} for key, entry in batch.items()]
        for result in results if self.scope else ():
            result.pop("exported_key", None)
        agents = {agent for entry in batch.values() for agent in entry.agents}
        models = {agent.partition("@")[0] for agent in agents}
        names = {model: self.file.names[model] for model in sorted(models & self.file.names.keys())}
        try:
            answer = await self.ratings.import_results(self.game, import_id, results, names=names or None, **fields)
        except ApiError as error:
            if error.code != "too_large" or len(batch) == 1:
                _raise_with_line(error, self.file, list(batch.values()))
                raise
            pairs = list(batch.items())
            for half in (pairs[: len(pairs) // 2], pairs[len(pairs) // 2 :]):
                await self._send_batch(import_id, dict(half), answers, fields)
            return
        answers.variant, answers.import_id = answer["config"], answer["import_id"]
        answers.known |= {key: work_id for key, work_id in zip(batch, answer["known"], strict=True) if work_id}
        answers.excluded.update(answer["excluded"])
        answers.warnings += [warning for warning in answer["warnings"] if warning not in answers.warnings]


def _raise_with_line(error: ApiError, file: ResultFile, batch: Sequence[Entry]) -> None:
    """Raise CommandFailed if the cluster has refused one result of a batch."""
    for fault in error.errors:
        match fault["pointer"].split("/"):
            case ["", "results", number, name, *_]:
                where = f"{file.name}: line {batch[int(number)].line}"
                raise CommandFailed(ExitCode.ERROR, f"{where}: {name} {fault['message']}") from None


async def _import(sender: Sender, *, is_again: bool, is_dry: bool) -> dict[str, Any]:
    """Check all results first, so that a file with a fault adds none. Then send the new ones."""
    file = sender.file
    branch: Parting | None = None
    while True:
        keyed = with_keys(file.entries, sender.scope, branch.key if branch else "")
        before = await sender.send(keyed.import_id, keyed.entries, dry_run=True)
        if (parting := find_parting(keyed, before.known)) is None:
            break
        branch = parting
    is_again = is_again and bool(before.excluded)
    counted = {key for key, work_id in before.known.items() if not (is_again and work_id in before.excluded)}
    new = {key: entry for key, entry in keyed.entries.items() if key not in counted}
    import_id, warnings = None, [*file.warnings, *_skipped_texts(file)]
    if branch and not before.known:
        warnings.append(
            f"{file.name}: it begins like {branch.earlier_id}, but line {branch.line} differs, so all its games count "
            "as new; if it is a corrected copy, take that import out with `ringraft elo exclude`"
        )
    if new and not is_dry:
        again = _hashed(*sorted(before.excluded))[:SUFFIX_DIGITS] if is_again else None
        added = await sender.send(keyed.import_id, new, done=len(counted), again=again)
        import_id = added.import_id
        warnings += added.warnings
    if before.excluded and not is_again:
        excluded = ", ".join(sorted(before.excluded))
        fix = "to count them, undo that with `ringraft elo include`, or pass --again"
        warnings.append(f"{file.name}: some of its games came with {excluded}, which is excluded; {fix}")
    return {
        "file": file.name,
        "config": before.variant,
        "id": import_id,
        "games": sum(entry.games for entry in new.values()),
        "known_games": sum(keyed.entries[key].games for key in counted),
        "known_from": sorted({before.known[key] for key in counted}),
        "skipped": sum(map(len, file.skipped.values())),
        "dry_run": is_dry,
        "warnings": warnings,
    }


def _skipped_texts(file: ResultFile) -> list[str]:
    return [
        f"{file.name}: line {lines[0]} is skipped{f', and {len(lines) - 1} more' if lines[1:] else ''}: {reason}"
        for reason, lines in file.skipped.items()
    ]


def _summary(done: dict[str, Any]) -> str:
    verb = "would import" if done["dry_run"] else "imported"
    text = f"{done['config']}: {verb} {plural(done['games'], 'game')} from {done['file']}"
    if done["known_games"]:
        text += f"; the cluster had {done['known_games']} already (if those are other games, pass --id NAME)"
    if done["id"]:
        text += f"; undo it with: ringraft elo exclude {done['config']} --item {done['id']}"
    return text


async def import_file(ratings: Ratings, game: str, file: str, scope: str, *, is_again: bool, is_dry: bool) -> None:
    """Import a file, and print what came of it. Raises CommandFailed, ClientError."""
    try:
        results = await asyncio.to_thread(result_files.read, file)
    except RowsError as error:
        raise CommandFailed(ExitCode.ERROR, str(error)) from None
    if not results.entries:
        warn(_skipped_texts(results))
        raise CommandFailed(ExitCode.ERROR, f"{results.name} has no finished games between two players")
    with count_bar(results.name) as progress:
        sender = Sender(ratings, game, results, scope, progress)
        done = await _import(sender, is_again=is_again, is_dry=is_dry)
    warn(done["warnings"])
    render(done, lambda _: print_ids(filter(None, [done["id"]])), _summary(done))

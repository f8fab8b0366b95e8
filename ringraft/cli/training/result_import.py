"""``ringraft elo import``: gives each result of a file a key, and sends those that the cluster does not have.

A game with an id, moves or a time has the same key in every file. A bare result says too little for that: two files
with ``A,B,1-0`` need not have the same game. So its key is a hash of all bare results up to it, and an import's id is
that of its last one. A file then shares results only with the imports that it repeats or continues. CSV files
that were joined are imported one by one, as their repeated headers divide them.

A new game gets the key of its standard spelling (``games.pgn_spellings``). Release 0.6 derived keys from a file's own
spelling, so the cluster is also asked for the keys of the other spellings. A variant without imports
has none of these keys, so its first import needs neither the other spellings nor the question.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import unicodedata
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any, Final, NamedTuple, TypedDict

from ringraft.base.rows import RowsError
from ringraft.base.schema import shown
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
CASE_WARNINGS_MAX: Final = 5
_MODEL: Final = re.compile(r"[0-9a-f]{64}(@\d+)?")


@dataclass(slots=True)
class Answers:
    """What the cluster has answered to all batches."""

    variant: str = ""
    import_id: str = ""
    known: dict[str, str] = field(default_factory=dict)
    """By key, the import or item from which the cluster had a result."""
    excluded: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)

    def counts(self, key: str) -> bool:
        """Return whether the cluster has the result, from an import that is not excluded."""
        return key in self.known and self.known[key] not in self.excluded


class ImportReport(TypedDict):
    """What came of a file."""

    file: str
    config: str
    id: str | None
    ids: list[str]
    games: int
    known_games: int
    known_from: list[str]
    skipped: int
    dry_run: bool
    warnings: list[str]


def _hashed(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:KEY_DIGITS]


def _id_of(key: str) -> str:
    return ID_PREFIX + key[:ID_DIGITS]


def _keys_of(entries: Iterable[Entry], scope: str, spelling: int, branch: str = "") -> list[str]:
    """Return each entry's key. Another ``scope`` gives all results other keys, and another ``branch`` the bare ones."""
    keys = []
    copies = Counter[bytes]()
    last_bare = ""
    for entry in entries:
        fingerprint = entry.fingerprints[spelling]
        if entry.evidence is Evidence.NONE:
            last_bare = _hashed(scope, branch, last_bare, fingerprint.hex())
            keys.append(last_bare)
        else:
            copies[fingerprint] += entry.evidence is Evidence.DETAILS
            keys.append(_hashed(scope, fingerprint.hex(), copies[fingerprint]))
    return keys


def _distinct_spellings(entries: Sequence[Entry]) -> list[int]:
    """Return the numbers of the spellings that give these entries other keys than each earlier one does."""
    columns = list(zip(*(entry.fingerprints for entry in entries), strict=True))
    return [spelling for spelling, column in enumerate(columns) if column not in columns[:spelling]]


def _import_id(keyed: dict[str, Entry]) -> str:
    bare = [key for key, entry in keyed.items() if entry.evidence is Evidence.NONE]
    of_all = _hashed(*keyed)
    if not bare:
        return _id_of(of_all)
    return _id_of(bare[-1]) + (of_all[:SUFFIX_DIGITS] if len(bare) < len(keyed) else "")


class FirstDifference(NamedTuple):
    """The first bare result in which a file differs from an earlier import that begins like it."""

    key: str
    line: int
    earlier_id: str


def find_parting(keyed: dict[str, Entry], imported: dict[str, str]) -> FirstDifference | None:
    """Return None if a file's bare results are new, or repeat or continue those of an earlier one."""
    bare = list(keyed)
    shared = max((number for number, key in enumerate(bare, 1) if key in imported), default=0)
    if shared in (0, len(bare)):
        return None
    earlier_id = imported[bare[shared - 1]]
    if earlier_id[: len(ID_PREFIX) + ID_DIGITS] in map(_id_of, bare):
        return None
    return FirstDifference(bare[shared], keyed[bare[shared]].line, earlier_id)


def _distinct(entries: dict[str, Entry]) -> dict[str, Entry]:
    """Leave out those that would only get the answer of an earlier one, in a variant without imports."""
    first_keys: dict[str, str] = {}
    for key, entry in entries.items():
        first_keys.setdefault(key if "exported_key" in entry.fields else repr(entry.fields), key)
    return {key: entries[key] for key in first_keys.values()}


async def _has_imports(ratings: Ratings, game: str) -> bool:
    return (await ratings.import_results(game, _id_of(_hashed()), [], dry_run=True))["has_imports"]


@dataclass(frozen=True, slots=True)
class Sender:
    ratings: Ratings
    game: str
    file: ResultFile
    scope: str
    progress: Callable[[int, int], None]
    keeps_keys: bool = False
    """Whether the file is one cluster's export, so that its keys can stand for its results in every cluster."""
    has_imports: bool = True
    """False if the variant had none before this file."""
    sent: dict[str, str] = field(default_factory=dict)
    """By key, the import of each result that earlier parts of the file have added, or would add in a dry run."""

    async def look_up(self, entries: dict[str, Entry]) -> Answers:
        """Check results, and return which of them the cluster has."""
        asked = entries if self.has_imports else _distinct(entries)
        answers = await self.send(_id_of(_hashed()), asked, dry_run=True)
        answers.known |= {key: self.sent[key] for key in entries if key in self.sent}
        return answers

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
        fields = fields | {"keeps_keys": self.keeps_keys or None}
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


@dataclass(slots=True)
class Lookup:
    """The keys of some entries, in their order, and what the cluster has under them."""

    keys: list[str] = field(default_factory=list)
    answers: Answers = field(default_factory=Answers)
    branch: FirstDifference | None = None


async def _look_up_bare(sender: Sender, entries: Sequence[Entry]) -> Lookup:
    """Bare results share one spelling, as each key depends on the last. It is that of which the cluster has most."""
    best = Lookup()
    for spelling in _distinct_spellings(entries):
        branch: FirstDifference | None = None
        while True:
            keys = _keys_of(entries, sender.scope, spelling, branch.key if branch else "")
            keyed = dict(zip(keys, entries, strict=True))
            answers = await sender.look_up(keyed)
            if (parting := find_parting(keyed, answers.known)) is None:
                break
            branch = parting
        if not best.keys or len(answers.known) > len(best.answers.known):
            best = Lookup(keys, answers, branch)
    return best


async def _look_up_detailed(sender: Sender, entries: Sequence[Entry]) -> Lookup:
    """Each game gets a key under which it counts, else one under which it is excluded, else its standard key."""
    standard_keys = _keys_of(entries, sender.scope, 0)
    answers = await sender.look_up(dict(zip(standard_keys, entries, strict=True)))
    chosen_keys = {key: key for key in standard_keys}
    for spelling in _distinct_spellings(entries)[1:]:
        keys = _keys_of(entries, sender.scope, spelling)
        open_games = [
            (standard_key, key, entry)
            for standard_key, key, entry in zip(standard_keys, keys, entries, strict=True)
            if key != standard_key and not answers.counts(chosen_keys[standard_key])
        ]
        spelled = await sender.look_up({key: entry for _, key, entry in open_games})
        answers.known |= spelled.known
        answers.excluded |= spelled.excluded
        for standard_key, key, _ in open_games:
            if spelled.counts(key) or (key in spelled.known and chosen_keys[standard_key] not in answers.known):
                chosen_keys[standard_key] = key
    return Lookup([chosen_keys[key] for key in standard_keys], answers)


class LookupResult(NamedTuple):
    keyed: dict[str, Entry]
    answers: Answers
    branch: FirstDifference | None


async def _look_up(sender: Sender) -> LookupResult:
    """Return the file's results by key, what the cluster has of them, and where they part from an earlier import."""
    entries = sender.file.entries
    bare = await _look_up_bare(sender, [entry for entry in entries if entry.evidence is Evidence.NONE])
    detailed = await _look_up_detailed(sender, [entry for entry in entries if entry.evidence is not Evidence.NONE])
    bare_keys, detailed_keys = iter(bare.keys), iter(detailed.keys)
    keyed: dict[str, Entry] = {}
    for entry in entries:
        keyed.setdefault(next(bare_keys if entry.evidence is Evidence.NONE else detailed_keys), entry)
    answers = Answers(bare.answers.variant or detailed.answers.variant)
    answers.known = {
        key: work_id for key, work_id in (bare.answers.known | detailed.answers.known).items() if key in keyed
    }
    answers.excluded = (bare.answers.excluded | detailed.answers.excluded).intersection(answers.known.values())
    return LookupResult(keyed, answers, bare.branch)


def _caseless(name: str) -> str:
    return unicodedata.normalize("NFKC", name).casefold()


async def _case_warnings(sender: Sender, variant: str) -> list[str]:
    """Return warnings of players whose names differ only in case from another in the file or in the ratings."""
    names = {agent for entry in sender.file.entries for agent in entry.agents if not _MODEL.fullmatch(agent.lower())}
    spellings: dict[str, set[str]] = {}
    for name in names:
        spellings.setdefault(_caseless(name), set()).add(name)
    for row in await sender.ratings.all(variant):
        name = row.get("name") or row["agent"]
        if _caseless(name) in spellings:
            spellings[_caseless(name)].add(name)
    clashes = sorted(sorted(group) for group in spellings.values() if len(group) > 1)
    warnings = [
        f"{sender.file.name}: {' and '.join(map(shown, group))} differ only in case, and are rated as "
        "different players; if they are the same, use one spelling"
        for group in clashes[:CASE_WARNINGS_MAX]
    ]
    if len(clashes) > CASE_WARNINGS_MAX:
        warnings.append(f"{sender.file.name}: {len(clashes):,} names in all have such a twin")
    return warnings


def _parts(file: ResultFile, keyed: dict[str, Entry], imported: Container[str]) -> list[ResultFile]:
    """Return the files that were joined into this one. ``keyed`` has its results' keys as those of one file.

    Release 0.6 imported it under those keys, so the leading parts that are ``imported`` by them stay together.
    """
    bare = {key: entry for key, entry in keyed.items() if entry.evidence is Evidence.NONE}
    if not bare:
        return [file]
    known_line = max((entry.line for key, entry in bare.items() if key in imported), default=0)
    starts = [line for line in file.headers if line > known_line]
    parts = groupby(file.entries, lambda entry: bisect(starts, entry.line))
    return [replace(file, entries=list(entries)) for _, entries in parts]


@dataclass(slots=True)
class Imported:
    """What has come of a file's parts."""

    ids: list[str] = field(default_factory=list)
    games: int = 0
    known_games: int = 0
    known_from: set[str] = field(default_factory=set)
    excluded: set[str] = field(default_factory=set)
    repeated_lines: list[int] = field(default_factory=list)
    """The first line of each part that repeats or continues an earlier part."""
    warnings: list[str] = field(default_factory=list)


async def _import_part(
    sender: Sender, looked_up: LookupResult, done: Imported, *, is_again: bool, is_dry: bool
) -> None:
    """Send the new results of one file or part, and add the outcome to ``done``."""
    keyed, before, branch = looked_up
    is_again = is_again and bool(before.excluded)
    counted = {key for key, work_id in before.known.items() if not (is_again and work_id in before.excluded)}
    new = {key: entry for key, entry in keyed.items() if key not in counted}
    if branch and not before.known and branch.earlier_id not in sender.sent.values():
        done.warnings.append(
            f"{sender.file.name}: it begins like {branch.earlier_id}, but line {branch.line} differs, so all its games "
            "count as new; if it is a corrected copy, take that import out with `ringraft elo exclude`"
        )
    if any(key in sender.sent and keyed[key].evidence is Evidence.NONE for key in counted):
        done.repeated_lines.append(sender.file.entries[0].line)
    import_id = _import_id(keyed)
    if new and not is_dry:
        again = _hashed(*sorted(before.excluded))[:SUFFIX_DIGITS] if is_again else None
        added = await sender.send(import_id, new, done=len(counted), again=again)
        import_id = added.import_id
        done.ids.append(import_id)
        done.warnings += [warning for warning in added.warnings if warning not in done.warnings]
    done.games += sum(entry.games for entry in new.values())
    done.known_games += sum(keyed[key].games for key in counted)
    done.known_from.update(before.known[key] for key in counted if key not in sender.sent)
    done.excluded.update(() if is_again else before.excluded)
    sender.sent.update(dict.fromkeys(new, import_id))


async def _import(sender: Sender, *, is_again: bool, is_dry: bool) -> ImportReport:
    """Check all results first, so that a file with a fault adds none. Then send the new ones."""
    file = sender.file
    whole = await _look_up(sender)
    variant, parts = whole.answers.variant, _parts(file, whole.keyed, whole.answers.known)
    done = Imported(warnings=[*file.warnings, *_skipped_texts(file), *await _case_warnings(sender, variant)])
    for part in parts:
        part_sender = replace(sender, file=part)
        looked_up = whole if len(parts) == 1 else await _look_up(part_sender)
        await _import_part(part_sender, looked_up, done, is_again=is_again, is_dry=is_dry)
    if lines := done.repeated_lines:
        more = f" (like {plural(len(lines) - 1, 'later part')})" if lines[1:] else ""
        done.warnings.append(
            f"{file.name}: the part from line {lines[0]}{more} repeats an earlier part, so those games count once; "
            "if they are other games, give each game an id in a column game_id"
        )
    if done.excluded:
        excluded = ", ".join(sorted(done.excluded))
        fix = "to count them, undo that with `ringraft elo include`, or pass --again"
        done.warnings.append(f"{file.name}: some of its games came with {excluded}, which is excluded; {fix}")
    return {
        "file": file.name,
        "config": variant,
        "id": done.ids[-1] if done.ids else None,
        "ids": done.ids,
        "games": done.games,
        "known_games": done.known_games,
        "known_from": sorted(done.known_from),
        "skipped": file.skipped.total(),
        "dry_run": is_dry,
        "warnings": done.warnings,
    }


def _skipped_texts(file: ResultFile) -> list[str]:
    texts = []
    for reason, count in file.skipped.items():
        more = f", and {count - 1} more" if count > 1 else ""
        texts.append(f"{file.name}: line {file.first_skipped[reason]} is skipped{more}: {reason}")
    return texts


def _summary(done: ImportReport) -> str:
    verb = "would import" if done["dry_run"] else "imported"
    text = f"{done['config']}: {verb} {plural(done['games'], 'game')} from {done['file']}"
    if done["known_games"]:
        text += f"; the cluster had {done['known_games']} already (if those are other games, pass --id NAME)"
    if len(done["ids"]) > 1:
        undo = f"ringraft elo exclude {done['config']} --item ID"
        text += f"; its parts are {len(done['ids'])} imports, so undo each with: {undo}"
    elif done["id"]:
        text += f"; undo it with: ringraft elo exclude {done['config']} --item {done['id']}"
    return text


async def import_exported(ratings: Ratings, game: str, file: ResultFile) -> ImportReport:
    """Import the results of an exported run, and return what came of it. Raises CommandFailed, ClientError."""
    with count_bar(file.name) as progress:
        return await _import(Sender(ratings, game, file, "", progress, keeps_keys=True), is_again=False, is_dry=False)


async def import_file(ratings: Ratings, game: str, file: str, scope: str, *, is_again: bool, is_dry: bool) -> None:
    """Import a file, and print what came of it. Raises CommandFailed, ClientError."""
    # Another import may come while a pipe is read, which can take hours.
    is_first = await asyncio.to_thread(os.path.isfile, file) and not await _has_imports(ratings, game)
    try:
        results = await asyncio.to_thread(result_files.read, file, 1 if is_first else None)
    except RowsError as error:
        raise CommandFailed(ExitCode.ERROR, str(error)) from None
    if not results.entries:
        warn(_skipped_texts(results))
        raise CommandFailed(ExitCode.ERROR, f"{results.name} has no finished games between two players")
    with count_bar(results.name) as progress:
        sender = Sender(ratings, game, results, scope, progress, has_imports=await _has_imports(ratings, game))
        done = await _import(sender, is_again=is_again, is_dry=is_dry)
    warn(done["warnings"])
    render(done, lambda _: print_ids(done["ids"]), _summary(done))

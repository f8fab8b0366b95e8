"""The command language of the traces in tests/testdata/state.

A block is one log entry: commands, ``----``, then the output. A block begins with ``at SECONDS``, the log time. The
wall clock advances with it unless ``wall=`` sets it. Further lines of the block are further commands of the same entry.
Tokens are written ``INDEX.POSITION``. The output has one line per outcome, then every item, voter and lock that the
entry changed, then the events. In a change of the voters, ``basis=`` defaults to the entry that last changed them.
In a claim, ``with=NODE/LEASE_SECONDS`` is the leader's pick of a gang of two, and names its other member.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack

from ringraft.state import commands as ops
from ringraft.state import invariants
from ringraft.state.encoding.codec import decode_entry, encode_entry
from ringraft.state.machine import StateMachine
from ringraft.state.model import (
    TOKENS_PER_ENTRY,
    Command,
    Done,
    Entry,
    Epoch,
    Key,
    Limits,
    NewItem,
    Outcome,
    Rejected,
)
from ringraft.state.records import Item, LockRecord, QueueKey, ShapeKey, VoterRecord

WALL_START_MS = 1_700_000_000_000

ITEM_OPTIONS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "type": ("work_type", str),
    "class": ("class_key", str),
    "config": ("config", lambda text: packed(text)),
    "priority": ("priority", int),
    "attempts": ("max_attempts", int),
    "timeout": ("timeout_ms", lambda text: milliseconds(text)),
    "after": ("depends_on", lambda text: names(text)),
    "on_failure": ("on_dependency_failure", str),
    "not_before": ("not_before_wall_ms", lambda text: WALL_START_MS + milliseconds(text)),
    "needs": ("requirements", lambda text: packed(text)),
    "target": ("target_node", str),
    "not": ("excluded_nodes", lambda text: names(text)),
    "unique": ("unique_key", str),
    "group": ("group", str),
    "gang": ("gang_size", int),
    "gather": ("gang_timeout_ms", lambda text: milliseconds(text)),
    "strict": ("strict", lambda text: text == "yes"),
}


def milliseconds(text: str) -> int:
    return round(float(text) * 1000)


def names(text: str) -> tuple[str, ...]:
    return tuple(text.split(","))


def packed(text: str) -> bytes:
    return bytes(msgpack.packb(json.loads(text)))


def token(text: str) -> int:
    index, position = text.split(".")
    return int(index) * TOKENS_PER_ENTRY + int(position)


def shown_token(number: int) -> str:
    return f"{number // TOKENS_PER_ENTRY}.{number % TOKENS_PER_ENTRY}"


def new_item(words: list[str]) -> NewItem:
    fields: dict[str, Any] = {"work_type": "selfplay", "config": b"\x80"}
    for word in words:
        name, has_value, value = word.partition("=")
        if not has_value:
            fields["work_id"] = word
        else:
            field, convert = ITEM_OPTIONS[name]
            fields[field] = convert(value)
    return NewItem(**fields)


def gang_pick(member: str) -> dict[str, Any]:
    node_id, lease = member.split("/")
    queue = QueueKey(ShapeKey("selfplay", "", b"", None, (), 2, ""))
    return {"picks": ((queue, 1),), "members": ((node_id, milliseconds(lease)),)}


def voter(word: str) -> VoterRecord:
    """``n1`` or ``n1=DATA_ID/INCARNATION/VERSION``."""
    name, _, given = word.partition("=")
    data_id, incarnation, version = given.split("/") if given else ("", "0", "0")
    return VoterRecord(name, f"{name}:1", data_id, int(incarnation), True, int(version))


def parse(line: str, basis: int = 0) -> Command:
    """One command; ``key=`` gives it an idempotency key whose body is the rest of the line."""
    verb, *words = [word[1:-1] if word[0] == '"' else word for word in re.findall(r'"[^"]*"|\S+', line)]
    key = next((word[4:] for word in words if word.startswith("key=")), None)
    words = [word for word in words if not word.startswith("key=")]
    body = " ".join([verb, *words]).encode()
    return Command(build(verb, words, basis), None if key is None else Key("user", key, body))


def build(verb: str, words: list[str], basis: int) -> Any:
    parts = list(split(words, "|"))
    plain = [word for word in parts[0] if "=" not in word]
    options = dict(word.split("=", 1) for word in parts[0] if "=" in word)
    match verb:
        case "add":
            return ops.Add(new_item(words))
        case "record":
            return ops.Record(new_item(words))
        case "add_batch":
            return ops.AddBatch(tuple(new_item(part) for part in parts))
        case "claim":
            return ops.Claim(
                plain[0],
                names(options["types"]) if "types" in options else None,
                int(options.get("max", 1)),
                milliseconds(options["lease"]) if "lease" in options else None,
                packed(options["caps"]) if "caps" in options else None,
                **(gang_pick(options["with"]) if "with" in options else {}),
            )
        case "start":
            return ops.Start(plain[0], token(plain[1]), options.get("holder"))
        case "renew":
            progress = packed(options["progress"]) if "progress" in options else None
            refs = [ops.LeaseRef(plain[n], token(plain[n + 1]), progress) for n in range(1, len(plain), 2)]
            return ops.Renew(plain[0], tuple(refs))
        case "complete":
            spawn = tuple(new_item(part[1:]) for part in parts[1:] if part[0] == "spawn")
            then = [new_item(part[1:]) for part in parts[1:] if part[0] == "then"]
            result = packed(options["result"]) if "result" in options else None
            return ops.Complete(
                plain[0], token(plain[1]), result, None, spawn, then[0] if then else None, options.get("holder")
            )
        case "complete_batch":
            return ops.CompleteBatch(tuple(ops.Complete(part[0], token(part[1])) for part in parts))
        case "fail":
            return ops.Fail(
                plain[0], token(plain[1]), plain[2], options.get("retryable") != "no", options.get("holder")
            )
        case "checkpoint":
            return ops.SaveCheckpoint(plain[0], token(plain[1]), 1, (bytes(32),), 1)
        case "release":
            return ops.Release(plain[0], token(plain[1]), options.get("holder"))
        case "cancel" | "retry":
            kind = ops.Cancel if verb == "cancel" else ops.Retry
            return kind(plain[0] if plain else None, options.get("group"))
        case "weights":
            given = [(kind, name.split(":")) for kind, name in (word.split("=") for word in words)]
            types, configs = (tuple((n, int(w)) for k, (n, w) in given if k == kind) for kind in ("type", "config"))
            return ops.SetWeights(types, configs)
        case "shares":
            given = [(*word.split("=")[0].split(":"), word.split("=")[1]) for word in words]
            return ops.SetShares(tuple((who, part, None if v == "none" else int(v)) for who, part, v in given))
        case "limits":
            given = [(word.split("=")[0].rpartition(":"), word.split("=")[1]) for word in words]
            return ops.SetNodeLimits(tuple((n or "*", t, None if v == "none" else int(v)) for (n, _, t), v in given))
        case "lift":
            return ops.LiftQuarantine(plain[0], plain[1])
        case "priority":
            return ops.SetPriority(int(plain[0]), plain[1] if len(plain) > 1 else None, options.get("group"))
        case "pause" | "resume":
            return ops.PauseType(plain[0]) if verb == "pause" else ops.ResumeType(plain[0])
        case "drain" | "undrain":
            return ops.DrainNode(plain[0], "ops") if verb == "drain" else ops.UndrainNode(plain[0])
        case "token":
            ttl_ms = milliseconds(options["ttl"]) if "ttl" in options else None
            made_of = options.get("of", plain[0]).encode().ljust(32, b".")
            return ops.CreateToken(plain[0], made_of, plain[1], options.get("node", ""), "", ttl_ms, "ops")
        case "audit":
            return ops.Audit("ops", plain[0])
        case "reset_queue":
            return ops.ResetQueue(int(plain[0]) if plain else -1)
        case "revoke":
            return ops.RevokeToken(plain[0], "ops")
        case "register":
            return ops.RegisterNode(
                plain[0],
                int(plain[1]),
                ("worker",),
                names(options["types"]) if "types" in options else None,
                packed(options.get("caps", "{}")),
                (),
                "1.0",
            )
        case "up" | "down":
            return ops.NodeStatus(plain[0], int(plain[1]), verb == "up")
        case "local_refused":
            return ops.LocalRefused(*plain)
        case "begin":
            return ops.Begin(plain[0])
        case "configure":
            return ops.Configure(Limits(**{name: int(value) for name, value in options.items()}))
        case "change_limits":
            return ops.ChangeLimits(tuple((name, int(value)) for name, value in options.items()))
        case "mode":
            return ops.SetMode(plain[0], plain[1] if len(plain) > 1 else "")
        case "membership":
            return ops.SetMembership(plain[0], plain[1] if len(plain) > 1 else "")
        case "tick":
            return ops.Tick()
        case "lock":
            return ops.LockRequest(plain[0], plain[1], milliseconds(options.get("ttl", "10")), options.get("id"))
        case "renew_lock":
            ttl_ms = milliseconds(options["ttl"]) if "ttl" in options else None
            return ops.LockRenew(plain[0], token(plain[1]), options.get("holder"), options.get("id"), ttl_ms)
        case "unlock":
            return ops.LockRelease(plain[0], token(plain[1]), options.get("holder"), options.get("id"))
        case "form":
            return ops.FormVoters("f1", tuple(voter(word) for word in words))
        case "announce":
            given = voter(words[0])
            address = options.get("address", given.address)
            return ops.AnnounceVoter(given.node_id, given.data_id, given.incarnation, given.command_version, address)
        case "admit":
            given, basis = voter(words[0]), int(options.get("basis", basis))
            parts = (given.node_id, given.data_id, given.incarnation, given.command_version, given.address)
            return ops.AdmitVoter(*parts, basis)
        case "add_learner":
            address = options.get("address", f"{plain[0]}:1")
            return ops.AddLearner(plain[0], address, int(options.get("basis", basis)))
        case "remove":
            return ops.RemoveVoter(plain[0], int(options.get("basis", basis)))
    raise ValueError(f"unknown verb {verb}")


def split(words: list[str], mark: str) -> Iterator[list[str]]:
    part: list[str] = []
    for word in words:
        if word == mark:
            yield part
            part = []
        else:
            part.append(word)
    yield part


class Trace:
    """Runs blocks against one machine and keeps the entries, so that they can be run again."""

    def __init__(self, version: int) -> None:
        self.machine = StateMachine(strict=True, version=version)
        self.entries: list[tuple[int, Entry]] = []
        self._epoch = Epoch(1, 1)

    def run(self, block: list[str]) -> list[str]:
        first = block[0].split()
        assert first[0] == "at", f"a block begins with at SECONDS: {block[0]}"
        log_ms, lines = milliseconds(first[1]), [" ".join(first[2:]), *block[1:]]
        wall_ms = WALL_START_MS + log_ms
        if lines[0].startswith("wall="):
            wall, _, lines[0] = lines[0].partition(" ")
            wall_ms = WALL_START_MS + milliseconds(wall[5:])
        epoch = self._epoch
        if lines[0].startswith("epoch="):
            number, _, lines[0] = lines[0].partition(" ")
            generation, _, counted = number[6:].rpartition(".")
            epoch = Epoch(int(generation or 1), int(counted))
        if lines[0].startswith("show "):
            return self._show(lines[0].split()[1])
        commands = tuple(parse(line.strip(), self.machine.tables.voters_index) for line in lines)
        index = self.machine.index + 1
        entry = decode_entry(encode_entry(Entry(log_ms, wall_ms, epoch, commands)))
        before, voters = dict(self.machine.tables.items), dict(self.machine.tables.voters)
        locks = dict(self.machine.tables.locks)
        applied = self.machine.apply(index, entry)
        self.entries.append((index, entry))
        invariants.check(self.machine)
        self._epoch = self.machine.epoch
        after = self.machine.tables.items
        changed = [name for name in {**before, **after} if before.get(name) != after.get(name)]
        lines = [shown_outcome(outcome) for outcome in applied.outcomes]
        lines += [f"  {shown_item(name, after.get(name))}" for name in changed]
        now = self.machine.tables.voters
        lines += [
            f"  {shown_voter(name, now.get(name))}"
            for name in {**voters, **now}
            if voters.get(name) is not now.get(name)
        ]
        held = self.machine.tables.locks
        lines += [
            f"  {shown_lock(name, held.get(name))}"
            for name in {**locks, **held}
            if locks.get(name) is not held.get(name)
        ]
        for event in applied.events:
            about = (
                event.data.get("token_id")
                or event.data.get("work_id")
                or event.data.get("node_id")
                or event.data.get("leader_id")
            )
            about = about or event.data.get("name") or event.data.get("mode") or event.data.get("work_type")
            about = about or " ".join(f"{one['name']}={one['weight']}" for one in event.data.get("weights", ()))
            about = about or " ".join(event.data.get("submitters", ()))
            about = about or " ".join(f"{name}={value}" for name, value in event.data.get("limits", {}).items())
            lines.append(f"  * {event.type} {about or ' '.join(event.data['voters'])}")
        return lines

    def _show(self, work_id: str) -> list[str]:
        why = self.machine.why(work_id)
        assert why is not None
        lines = [f"{reason['code']}: {reason['detail']}" for reason in why["reasons"]]
        lines += [f"  {node}: {code}" for node, code in why["rejections"].items()]
        return [*lines, f"  position={why['position']}"]


def shown_outcome(outcome: Outcome) -> str:
    if isinstance(outcome, Rejected):
        pointers = "".join(f" [{pointer}]" for pointer, _ in outcome.errors)
        return f"rejected {outcome.code}: {outcome.detail}{pointers}"
    assert isinstance(outcome, Done)
    return " ".join(["ok", *shown_pairs(outcome.value)])


def shown_value(name: str, value: Any) -> str:
    if name.endswith("wall_ms") and value is not None:
        return f"{(value - WALL_START_MS) / 1000:.3f}"
    if isinstance(value, list):
        return "[" + ", ".join(shown_value(name, one) for one in value) + "]"
    if isinstance(value, dict):
        return "{" + " ".join(shown_pairs(value)) + "}"
    return str(value)


def shown_pairs(value: dict[str, Any]) -> list[str]:
    """Format an outcome's fields, without empty values and the common warning that no worker is registered."""
    usual: tuple[Any, ...] = ({}, [], ["no worker is registered yet"])
    return [f"{name}={shown_value(name, one)}" for name, one in value.items() if one not in usual]


def shown_item(name: str, item: Item | None) -> str:
    if item is None:
        return f"{name} is gone"
    text = f"{item.spec.work_id} {item.state} attempt={item.attempt}"
    if item.set_priority is not None:
        text += f" priority={item.set_priority}"
    if item.is_leased and item.members:
        shown = [
            f"{one.node_id}/{shown_token(one.token)}/{'done' if one.is_done else f'{one.expires_log_ms / 1000:.3f}'}"
            + ("" if one.is_told else "?")
            for one in item.members
        ]
        text += f" gang={','.join(shown)}"
    elif item.is_leased and item.grant is not None:
        grant = item.grant
        text += f" node={grant.node_id} token={shown_token(grant.token)} expires={grant.expires_log_ms / 1000:.3f}"
    if item.wake_log_ms is not None:
        text += f" backs_off_until={item.wake_log_ms / 1000:.3f}"
    elif item.wake_wall_ms is not None:
        text += f" not_before={(item.wake_wall_ms - WALL_START_MS) / 1000:.3f}"
    if item.history:
        last = item.history[-1]
        text += f" history={last.attempt}:{last.node_id}:{last.outcome}"
    if item.error is not None:
        text += f' error="{item.error}"'
    return text


def shown_lock(name: str, lock: LockRecord | None) -> str:
    if lock is None:
        return f"lock {name} is free"
    text = f"lock {name} holder={lock.holder} token={shown_token(lock.token)}"
    return f"{text} expires={lock.expires_log_ms / 1000:.3f}"


def shown_voter(name: str, record: VoterRecord | None) -> str:
    if record is None:
        return f"{name} keeps the log no longer"
    text = f"{record.node_id} {'voter' if record.is_voter else 'learner'} at={record.address}"
    if record.data_id:
        text += f" data={record.data_id} incarnation={record.incarnation} version={record.command_version}"
    return text


def run_file(path: Path, version: int) -> tuple[str, Trace]:
    """Run a trace file. Returns its text with the current output, and the trace."""
    trace = Trace(version)
    written: list[str] = []
    commands: list[str] = []
    is_output = False
    for line in [*path.read_text().splitlines(), ""]:
        if line == "----":
            written += [*commands, line, *trace.run(commands)]
            commands, is_output = [], True
        elif line == "":
            assert not commands, f"{path.name}: no ---- after {commands}"
            written.append(line)
            is_output = False
        elif line.startswith("#"):
            written.append(line)
        elif not is_output:
            commands.append(line)
    return "\n".join(written).rstrip("\n") + "\n", trace

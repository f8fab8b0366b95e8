"""Entries, commands and records as versioned msgpack.

Commands are maps that omit default values. That keeps entries short, and lets a reader name a field that it does not
know. Records are encoded constantly for the digest, so they are lists whose layout is fixed by the snapshot version.
Decoding checks every type and raises only ``CodecError``, whatever the input.
"""

from __future__ import annotations

from typing import Any

from ringraft.state.encoding.versions import KINDS, OPS, TAGS
from ringraft.state.fields import CodecError, Place, RecordCodec, codec_for, pack, path_of, plain_codec, unpack
from ringraft.state.model import AuditNote, Command, Entry, Epoch, Key, Stored

ENTRY_VERSION = 1

_OP_FORMS = {tag: RecordCodec(kind) for tag, kind in OPS.items()}
_KEY = RecordCodec(Key)
_AUDIT = RecordCodec(AuditNote)
_INT = plain_codec(int)


def encode_entry(entry: Entry) -> bytes:
    """Encode a log entry. Raises CodecError, or UnicodeEncodeError for a lone surrogate.

    An undecodable entry would stop every replica. The encoder therefore checks the same types as ``decode_entry``,
    which is cheaper than decoding each entry again.
    """
    commands = [_command_to_list(command) for command in entry.commands]
    times = _INT.encode(entry.log_ms), _INT.encode(entry.wall_ms)
    return pack([ENTRY_VERSION, *times, _EPOCH.encode(entry.epoch), commands])


def encode_command(command: Command) -> bytes:
    """Encode one command, as it appears in an entry."""
    return pack(_command_to_list(command))


def _command_to_list(command: Command) -> list[Any]:
    tag = TAGS.get(type(command.op))
    if tag is None:
        raise CodecError(f"{type(command.op).__name__} is not a command")
    parts = _OP_FORMS[tag].to_map(command.op)
    if command.audit is not None:
        return [tag, parts, command.key and _KEY.to_list(command.key), _AUDIT.to_list(command.audit)]
    return [tag, parts] if command.key is None else [tag, parts, _KEY.to_list(command.key)]


def decode_entry(data: bytes) -> Entry:
    """Decode a log entry. A CodecError names the unknown or invalid part."""
    parts = unpack(data, "the entry")
    if type(parts) is not list or not parts:
        raise CodecError("the entry is not a list")
    if type(parts[0]) is not int or parts[0] != ENTRY_VERSION:
        raise CodecError(f"the entry has version {parts[0]!r}; this program reads version {ENTRY_VERSION}")
    if len(parts) != 5 or type(parts[4]) is not list:
        raise CodecError("the entry is not a list of version, log_ms, wall_ms, epoch and commands")
    epoch = _EPOCH.decode(parts[3], "entry.epoch")
    commands = tuple([_command_from_list(one, ("entry.commands", number)) for number, one in enumerate(parts[4])])
    return Entry(_INT.decode(parts[1], "entry.log_ms"), _INT.decode(parts[2], "entry.wall_ms"), epoch, commands)


def decode_command(data: bytes) -> Command:
    """The reverse of ``encode_command``."""
    return _command_from_list(unpack(data, "the command"), "command")


def _command_from_list(value: Any, where: Place) -> Command:
    if type(value) is not list or len(value) not in (2, 3, 4):
        raise CodecError(f"{path_of(where)} is not a list of opcode, fields, key and audit note")
    form = _OP_FORMS.get(value[0]) if type(value[0]) is str else None
    if form is None:
        raise CodecError(
            f"{path_of(where)} has the unknown opcode {value[0]!r}: it is from a newer version, or damaged"
        )
    if len(value) == 4:
        key = None if value[2] is None else _KEY.from_list(value[2], (where, "key"))
        return Command(form.from_map(value[1], (where, value[0])), key, _AUDIT.from_list(value[3], (where, "audit")))
    key = _KEY.from_list(value[2], (where, "key")) if len(value) == 3 else None
    return Command(form.from_map(value[1], (where, value[0])), key)


# -- records -----------------------------------------------------------------------------------------------------

_EPOCH = codec_for(Epoch)
_OTHERS = {tag: RecordCodec(kind) for tag, kind in KINDS.items()}
_OTHER_TAGS = {kind: tag for tag, kind in KINDS.items()}


def pack_record(record: Stored) -> bytes:
    """The canonical encoding of any record other than ``ItemSpec`` and ``Item``."""
    tag = _OTHER_TAGS[type(record)]
    form = _OTHERS[tag]
    return pack((tag, *(form.listed(record) if form.is_flat else form.to_list(record))))


def record_from_list(value: list[Any], where: Place) -> Stored:
    """Build a record from the decoded output of ``pack_record``."""
    form = _OTHERS.get(value[0])
    if form is None:
        raise CodecError(
            f"{path_of(where)} is of the unknown kind {value[0]!r}: it is from a newer version, or damaged"
        )
    record: Stored = form.from_list(value[1:], where)
    return record


def epoch_from_list(value: Any, where: Place) -> Epoch:
    epoch: Epoch = _EPOCH.decode(value, where)
    return epoch

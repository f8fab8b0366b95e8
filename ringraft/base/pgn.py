"""Reads the tags and results of games in Portable Game Notation, and writes them. The moves may be of any game.

The reader takes PGN as programs write it. Match runners do not escape their tags' values, for example, and a file that
is still being written ends in the middle of a game. The established library, python-chess, is under the GPL.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from ringraft.base.as_typed import encoding_of
from ringraft.base.schema import shown

WIN, DRAW, LOSS, UNFINISHED = "1-0", "1/2-1/2", "0-1", "*"
"""The results, for White."""
SPELLINGS: Final = {
    **{result: result for result in (WIN, DRAW, LOSS, UNFINISHED)},
    **dict.fromkeys(("½-½", "0.5-0.5", "=-="), DRAW),
}
_MARKERS: Final = frozenset(SPELLINGS)
_TAG_START: Final = r'\[[ \t]*(\w+)[ \t]*"'
TAG_LINE: Final = re.compile(rf"^[ \t]*{_TAG_START}", re.MULTILINE)
_ESCAPED_TAG: Final = re.compile(rf'{_TAG_START}((?:[^"\\\n]++|\\.)*+)"[ \t]*\]\s*')
_UNESCAPED_TAG: Final = re.compile(rf'{_TAG_START}([^\n]*?)"[ \t]*\]\s*')
_SIMPLE_TAG: Final = re.compile(r'\[(\w++) "([^"\\\n]*+)"\]\n')
_SIMPLE_TAGS: Final = re.compile(r'(?:\[\w++ "[^"\\\n]*+"\]\n)++\s*+')
_ESCAPE: Final = re.compile(r'\\(["\\])')
_BRACE_COMMENT: Final = re.compile(r"\{[^}]*+\}")
_COMMENT: Final = re.compile(rf"{_BRACE_COMMENT.pattern}|;[^\n]*+")
_MOVETEXT: Final = re.compile(r"(?:[^\[{;]++|\{[^{}]*+\}|;[^\n]*+)*+")
"""It stops at a tag, and at a comment that is not closed or has another brace in it."""
_IGNORED_LINE: Final = re.compile(r"%(?<![^\n]%)[^\n]*")
"""A line that starts with ``%``. The pattern starts with that character, because the search is then much faster."""
_VARIATION: Final = re.compile(r"\([^()]*\)")
VARIATION_DEPTH_MAX: Final = 100
SIMPLE_CHARS_MAX: Final = 1 << 15
"""How far the end of a usual game is looked for. In a file with indented tags, no search finds one."""
_NOT_UTF8: Final = re.compile("[\udc80-\udcff]+")


class PgnError(ValueError):
    """The message names the line and the fix."""


@dataclass(slots=True)
class Game:
    line: int
    tags: dict[str, str] = field(default_factory=dict)
    moves: list[str] = field(default_factory=list)
    """The words of the main line, without comments."""
    marker: str | None = None
    """The result that ends the moves."""
    is_cut_off: bool = False
    """The file ends inside this game."""

    @property
    def result(self) -> str:
        """One of the four results. Raises PgnError."""
        written = self.tags.get("Result", self.marker)
        if written is None:
            raise PgnError(f'the game in line {self.line} has no result; add a tag such as [Result "1-0"]')
        result = SPELLINGS.get("".join(written.split()))
        if result is None:
            raise PgnError(
                f"the game in line {self.line} has the result {shown(written)}; write 1-0, 0-1, 1/2-1/2 or *"
            )
        if self.marker not in (None, result):
            raise PgnError(
                f"the game in line {self.line} has the result {result}, but its moves end in {self.marker}; correct one"
            )
        return result


def decode(data: bytes) -> str:
    """Return a file's text with plain line breaks. Bytes that are not UTF-8 are Latin-1, as the standard says.

    That is decided for each character, because the games of one file often come from several programs.
    """
    encoding = encoding_of(data)
    if encoding == "utf-8-sig":
        text = data.decode(encoding, "surrogateescape")
        if not text.isascii():
            text = _NOT_UTF8.sub(_as_latin, text)
    else:
        text = data.decode(encoding, "replace")
    if "\r" in text:
        text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")
    return text.replace("\ufeff", "").rstrip("\x1a\0")


def _as_latin(match: re.Match[str]) -> str:
    return match[0].encode("utf-8", "surrogateescape").decode("cp1252", "replace")


def read(text: str) -> Iterator[Game]:
    """Yield the games of a decoded file. Raises PgnError."""
    reader = _Reader(_IGNORED_LINE.sub("", text) if "%" in text else text)
    reader.read_movetext()  # Some programs write a banner first.
    has_markers = True
    while not reader.is_at_end:
        game = reader.read_game()
        # Lists of results have only tags. In any other file, the last game is whole only with its marker.
        if reader.is_at_end and game.marker is None:
            game.is_cut_off = has_markers or bool(game.moves) or reader.is_cut_off or "Result" not in game.tags
        has_markers = game.marker is not None or bool(game.moves)
        yield game


class _Reader:
    """A position in a file's text."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._counted = 0
        self._line = 1
        self.is_cut_off = False
        """The text has ended inside a tag or a comment."""

    @property
    def is_at_end(self) -> bool:
        return self._position == len(self._text)

    @property
    def _is_at_tag(self) -> bool:
        return self._text.startswith("[", self._position)

    def _line_number(self) -> int:
        self._line += self._text.count("\n", self._counted, self._position)
        self._counted = self._position
        return self._line

    def _give_up(self) -> None:
        self._position, self.is_cut_off = len(self._text), True

    def read_game(self) -> Game:
        game = Game(self._line_number())
        game.tags = self._read_simple_tags()
        words = self.read_movetext() if game.tags and not self._is_at_tag else []
        while not self.is_at_end and not words:
            tag = self._match_tag()
            if tag is None:
                self._give_up()
            elif tag[1] in game.tags and game.tags.keys() >= {"White", "Black"} and self._starts_game(game, tag[1]):
                break
            else:
                game.tags[tag[1]] = _ESCAPE.sub(r"\1", tag[2]) if "\\" in tag[2] else tag[2]
                self._position = tag.end()
                if not self._is_at_tag:
                    words = self.read_movetext()
        end = min(map(words.index, _MARKERS.intersection(words)), default=len(words))
        if not _MARKERS.isdisjoint(words[end + 1 :]):
            raise PgnError(f"the game in line {game.line} is followed by moves without tags; add their tags")
        game.moves = words[:end]
        game.marker = SPELLINGS[words[end]] if end < len(words) else None
        return game

    def _read_simple_tags(self) -> dict[str, str]:
        """A fast path for the usual tags: one on each line, with no escapes and no repeats. Empty for any others."""
        block = _SIMPLE_TAGS.match(self._text, self._position, self._position + SIMPLE_CHARS_MAX)
        if block is None:
            return {}
        pairs = _SIMPLE_TAG.findall(block[0])
        tags = dict(pairs)
        if len(tags) < len(pairs):
            return {}
        self._position = block.end()
        return tags

    @staticmethod
    def _starts_game(game: Game, repeated_tag: str) -> bool:
        """Return whether a tag that ``game`` has already belongs to the next game, with no moves between them."""
        return repeated_tag in (next(iter(game.tags)), "White", "Black", "Result")

    def _match_tag(self) -> re.Match[str] | None:
        """Return the tag that starts here, or None if the text ends inside it. Raises PgnError."""
        text, position = self._text, self._position
        tag = _ESCAPED_TAG.match(text, position) or _UNESCAPED_TAG.match(text, position)
        if tag is None and (end := text.find("\n", position)) >= 0 and text[end:].strip():
            written = shown(text[position:end])
            raise PgnError(f'line {self._line_number()} has {written}, which is no tag; write [Name "value"]')
        return tag

    def read_movetext(self) -> list[str]:
        """Return the words up to the next tag, without comments and variations. Raises PgnError."""
        main_line = self._read_simple_movetext()
        if main_line is None:
            main_line = self._read_any_movetext()
        for _ in range(VARIATION_DEPTH_MAX if "(" in main_line else 0):
            main_line, removed = _VARIATION.subn(" ", main_line)
            if not removed:
                break
        return main_line.partition("(")[0].split()

    def _read_simple_movetext(self) -> str | None:
        """A fast path for the usual game, whose moves end where a line starts with a bracket. None for any other."""
        end = self._text.find("\n[", self._position, self._position + SIMPLE_CHARS_MAX) + 1
        moves = _BRACE_COMMENT.sub(" ", self._text[self._position : end])
        if not end or "[" in moves or "{" in moves or ";" in moves:
            return None
        self._position = end
        return moves

    def _read_any_movetext(self) -> str:
        start = self._position
        while True:
            plain = _MOVETEXT.match(self._text, self._position)
            assert plain is not None
            end = self._position = plain.end()
            if not self._text.startswith("{", end) or not self._skip_comment():
                return _COMMENT.sub(" ", self._text[start:end])

    def _skip_comment(self) -> bool:
        """Skip a comment that has an opening brace in it. Return False if the text ends first. Raises PgnError."""
        end = self._text.find("}", self._position)
        if TAG_LINE.search(self._text, self._position, end if end >= 0 else len(self._text)):
            raise PgnError(f"the comment in line {self._line_number()} runs into the next game; end it with }}")
        if end < 0:
            self._give_up()
            return False
        self._position = end + 1
        return True


def game_text(tags: Mapping[str, str]) -> str:
    """Return a game without moves. ``tags`` has its ``Result``, and no value has a line break."""
    escaped = {name: value.replace("\\", "\\\\").replace('"', '\\"') for name, value in tags.items()}
    return "".join(f'[{name} "{value}"]\n' for name, value in escaped.items()) + f"\n{tags['Result']}\n\n"

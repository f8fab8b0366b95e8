"""Searches the manual with SQLite's full-text index, which stems words and ranks by BM25.

The index is built in memory for each search. Its unit is a *passage*: the prose under a heading, one row of a table,
or one setting. So a long table neither hides its rows, nor matches by words from different rows.
"""

from __future__ import annotations

import re
import sqlite3
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from ringraft.cli.support.exits import CommandFailed, ExitCode

WORDS_MAX: Final = 32
EXCERPT_WORDS: Final = 24
STOP_WORDS: Final = re.compile(r"a|an|and|are|can|do|does|for|how|i|in|is|it|my|of|on|or|the|to|what|when|why|with")
COLUMN_WEIGHTS: Final = (4.0, 6.0, 1.0)
"""How much a word counts in a page's title, in a heading and in the text."""
PAGE_WEIGHTS: Final = {"how-to/": 1.3, "operations/": 1.3, "reference/generated/": 0.8, "CHANGELOG": 0.4}
"""By the start of a page's name. A page that shows a task goes before the rules, and those before their history."""
ROW_WEIGHT: Final = 0.7
"""BM25 favours short passages, but a row explains less than a section does."""
HEADING: Final = re.compile(r"#+ (.+)")
LINK: Final = re.compile(r"!?\[([^\]]*)\]\([^)]*\)")


class Passage(NamedTuple):
    page: str
    title: str
    heading: str
    text: str
    weight: float = 1.0


class Hit(NamedTuple):
    page: str
    heading: str
    excerpt: str


def search(texts: Mapping[str, str], query: str) -> list[Hit]:
    """Return the sections that have any word of the query, the best first. Raises CommandFailed.

    ``texts`` has each page by its name.
    """
    terms = _terms(query)
    if not terms:
        return []
    passages = [passage for page, text in texts.items() for passage in _passages(page, text)]
    with closing(sqlite3.connect(":memory:")) as index:
        _build_index(index, passages)
        ranked = _rank(index, passages, terms)
    by_section: dict[tuple[str, str], Hit] = {}
    for hit in ranked:
        by_section.setdefault((hit.page, hit.heading), hit)
    return list(by_section.values())


def markdown_lines(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each line, and whether it belongs to a block of code."""
    is_code = False
    for line in text.splitlines():
        is_fence = line.lstrip().startswith("```")
        yield line, is_code or is_fence
        is_code ^= is_fence


def _terms(query: str) -> list[str]:
    """Return the words that count, without punctuation. ``max_lag`` becomes the phrase ``max lag``."""
    words = [" ".join(re.findall(r"[^\W_]+", word)) for word in query.lower().split()]
    words = list(dict.fromkeys(filter(None, words)))[:WORDS_MAX]
    return [word for word in words if not STOP_WORDS.fullmatch(word)] or words


def _build_index(index: sqlite3.Connection, passages: Sequence[Passage]) -> None:
    try:
        index.execute("CREATE VIRTUAL TABLE manual USING fts5(title, heading, text, tokenize=porter)")
    except sqlite3.OperationalError as error:
        message = f'this Python\'s SQLite cannot search ({error}); "ringraft manual" lists the pages'
        raise CommandFailed(ExitCode.ERROR, message) from None
    rows = ((number, passage.title, passage.heading, passage.text) for number, passage in enumerate(passages))
    index.executemany("INSERT INTO manual (rowid, title, heading, text) VALUES (?, ?, ?, ?)", rows)


def _rank(index: sqlite3.Connection, passages: Sequence[Passage], terms: Sequence[str]) -> list[Hit]:
    """Order the passages by BM25 and by their share of the terms. The terms in a row count as a further one."""
    term_counts: Counter[int] = Counter()
    for term in terms:
        term_counts.update(number for (number,) in index.execute("SELECT rowid FROM manual(?)", [f'"{term}"']))
    any_term = " OR ".join(f'"{term}"' for term in (*terms, " ".join(terms)))
    rows = index.execute(
        "SELECT rowid, -bm25(manual, ?, ?, ?), snippet(manual, 2, '', '', '…', ?) FROM manual(?)",
        [*COLUMN_WEIGHTS, EXCERPT_WORDS, any_term],
    )
    scored = []
    for number, bm25, excerpt in rows:
        passage = passages[number]
        page_weight = next((weight for start, weight in PAGE_WEIGHTS.items() if passage.page.startswith(start)), 1.0)
        score = bm25 * term_counts[number] * page_weight * passage.weight
        scored.append((-score, Hit(passage.page, passage.heading, " ".join(excerpt.split()))))
    return [hit for _, hit in sorted(scored)]


def _passages(page: str, text: str) -> Iterator[Passage]:
    return _settings(page, text) if page.endswith(".yaml") else _sections(page, text)


def _sections(page: str, text: str) -> Iterator[Passage]:
    title = heading = ""
    prose: dict[str, list[str]] = {}
    for line, is_code in markdown_lines(LINK.sub(r"\1", text)):
        if not is_code and (match := HEADING.fullmatch(line)):
            heading = match[1]
            title = title or heading
            prose.setdefault(heading, [])
        elif not is_code and line.startswith("|"):
            if row := line.strip("|-: "):
                yield Passage(page, title, heading, row, ROW_WEIGHT)
        elif not line.lstrip().startswith("```"):
            prose.setdefault(heading, []).append(line)
    for heading, lines in prose.items():
        yield Passage(page, title, heading, "\n".join(lines))


def _settings(page: str, text: str) -> Iterator[Passage]:
    section = ""
    for line in text.splitlines():
        if match := re.match(r"(\w+):", line):
            section = match[1]
        elif match := re.match(r"  (\w+): .*#", line):
            yield Passage(page, "", f"{section}.{match[1]}", line, ROW_WEIGHT)

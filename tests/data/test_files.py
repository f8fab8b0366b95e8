"""Concurrent transfers of one file."""

import asyncio
import hashlib

from ringraft.data.files import Files, Gap
from ringraft.data.store import Store


async def test_the_second_writer_of_a_piece_learns_where_to_resume(tmp_path):
    files = Files(Store(tmp_path, free_bytes_min=0))
    sha256 = hashlib.sha256(b"abcdef").hexdigest()

    first, second = await asyncio.gather(
        *(files.append(sha256, 0, 6, b"abc") for _ in range(2)), return_exceptions=True
    )
    assert first.offset == 3 and isinstance(second, Gap) and second.offset == 3

    last = await asyncio.gather(*(files.append(sha256, 3, 6, b"def") for _ in range(2)))
    assert [(one.offset, one.is_whole) for one in last] == [(6, True), (6, True)]

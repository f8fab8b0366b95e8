"""Sample content for tests of the file routes."""

import hashlib
from pathlib import Path

from ringraft.data.files import Files

DATA = bytes(range(256)) * 64


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


async def store_file(files: Files, folder: Path, data: bytes = DATA) -> str:
    (folder / "made").write_bytes(data)
    return (await files.keep(folder / "made")).sha256

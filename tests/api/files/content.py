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


def write_sparse(path, size_bytes):
    """Create a file of zeros that takes no space, and return its path."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        file.truncate(size_bytes)
    return path

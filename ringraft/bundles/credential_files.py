"""Says whether a file is a credential. Such a file is left out wherever a directory is stored in the cluster."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

BYTES_MAX: Final = 64 << 10
"""A larger file is data, whatever its name."""
NAMES_SHOWN: Final = 20
DIRECTORIES: Final = frozenset({".ssh", ".aws", ".azure", ".gnupg", ".kube", ".docker", ".secrets"})

_NAMES: Final = (
    r".*\.env",
    r"\.env[._-](?!.*(example|sample|template|dist)$).+",
    r"\.(envrc|netrc|pypirc|npmrc|pgpass|s3cfg|boto|git-credentials)|_netrc|kubeconfig|rclone\.conf",
    r"id_(rsa|dsa|ecdsa|ed25519)",
    r"(?!.*(rng|seed|random)).*\.key",  # JAX calls the state of its random numbers a key.
    r".*\.(token|secret|p12|pfx)",
    r"secret(-\d+)?(\.(trial|new|old|bak))?",
    r"(.*[._-])?(secrets?|credentials|password|api[_-]?key)(\.(txt|json|ya?ml|toml|ini))?",
    r"(\.?(hf|gh|github|wandb|access|auth|api)[_-]|\.)?token(\.(txt|json))?",
    r"(kaggle|service[_-]account|client_secret_.*)\.json",
)
_NAME: Final = re.compile("|".join(_NAMES), re.IGNORECASE)
_CERTIFICATE: Final = re.compile(r"(.*/)?tls\d*/[^/]*\.pem")
"""The rest of what ``ringraft tls`` writes beside the keys."""
_CONTENTS: Final = {
    b"private key": rb'(^|"private_key": *")-----BEGIN [A-Z ]*PRIVATE KEY',
    b"rrt_": rb"^rrt_[\w+/=-]{24,}\s*(#|$)|\brrt_[0-9a-f]{10}_[\w-]{24}",
    b"whsec_": rb"^whsec_[\w+/=-]{24,}\s*(#|$)",
    b"rrj": rb"\brrj\d+_[\w-]{24}",
    b"aws_secret_access_key": rb"""^(export )?(?i:aws_secret_access_key) *= *["']?[\w+/]{30}""",
}
"""A private key, also in a service account's file, one of ringraft's tokens, as in a join script, or a bucket's key.

Each pattern follows a word that its matches have in some case, and that is much faster to search for.
"""


def is_credential(root: Path, name: str) -> bool:
    """Whether the file with the relative path ``name`` below ``root`` is a credential, by its name or its content.

    A directory is none: ask for each of its files. A symbolic link is judged by its name. Blocks on the disk.
    """
    path = f"{root}/{name}"
    try:
        info = os.lstat(path)
    except OSError:
        return False
    if stat.S_ISDIR(info.st_mode) or info.st_size > BYTES_MAX:
        return False
    *directories, last = name.split("/")
    if _NAME.fullmatch(last) or _CERTIFICATE.fullmatch(name) or not DIRECTORIES.isdisjoint(directories):
        return True
    content = _content(path) if stat.S_ISREG(info.st_mode) else b""
    lower_case = content.lower()
    return any(word in lower_case and re.search(pattern, content, re.MULTILINE) for word, pattern in _CONTENTS.items())


def left_out(names: Sequence[str], otherwise: str = "rename a file that is no credential") -> list[str]:
    """Return the warning that names the credentials which an upload has left out, if there are any."""
    if not names:
        return []
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return [
        f"left out as credentials, because a rented host could read them: {', '.join(names[:NAMES_SHOWN])}"
        f"{more}. Give a program its keys with ringraft secret set NAME; {otherwise}"
    ]


def _content(path: str) -> bytes:
    """The file's bytes, or none if it cannot be read. The flags matter if a program has just replaced the file."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb", buffering=0) as file:
            return file.read(BYTES_MAX) or b""
    except OSError:
        return b""

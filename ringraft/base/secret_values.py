"""Checks the name and value of a secret, and refuses a credential that is about to be sent in the open."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ringraft.base.as_typed import decode_text
from ringraft.base.secret_text import is_unfinished_pem

BYTES_MAX: Final = 64 << 10
VALUE_CHARS_MIN: Final = 8
"""A shorter value of a variable such as ``SORT_KEY`` is taken for a setting."""

_VARIABLE: Final = re.compile(r"(^|_)(API_?KEY|KEY|TOKEN|SECRET)$|PASS(WORD|WD)$", re.IGNORECASE)
_SETTING: Final = re.compile(r"[a-z]+([_/][a-z]+)+|[<{].*[>}]")
"""Such as ``val_loss`` or ``<|endoftext|>``."""
_VALUE: Final = re.compile(r"://[^/\s:@]*:[^/\s@]+@|PRIVATE KEY-----|\b(hf_|ghp_|github_pat_|sk-|AKIA|rrt_)[\w-]{16}")
_RESERVED_NAME: Final = re.compile(
    r"RINGRAFT_.*|PATH|HOME|USER|LOGNAME|PWD|TMPDIR|TZ|LANG|LC_ALL|SHELL|SHELLOPTS|IFS|ENV|BASH_ENV"
    r"|LD_(PRELOAD|LIBRARY_PATH|AUDIT|DEBUG)|GCONV_PATH|GLIBC_TUNABLES"
    r"|PYTHON[A-Z0-9]+|VIRTUAL_ENV|CONDA_PREFIX|NODE_(OPTIONS|PATH)|PERL5(OPT|LIB)|RUBY(OPT|LIB)|JAVA_TOOL_OPTIONS"
    r"|\w+_VISIBLE_DEVICES|\w+_NUM_THREADS|MASTER_(ADDR|PORT)|(LOCAL_|NODE_)?(RANK|WORLD_SIZE)"
)
"""Variables that the worker sets, or that choose the code which a shell, the loader or an interpreter runs."""


def check_name(name: str) -> None:
    """Raise ValueError if a secret of this name would break or take over the program that gets it."""
    if _RESERVED_NAME.fullmatch(name):
        raise ValueError(
            f"{name} is a variable that controls how programs run, so no secret can have that name; "
            "choose another, such as WANDB_API_KEY"
        )


def read(path: Path) -> str:
    """Return the text of a secret's file. Raises ValueError, as ``parse`` does."""
    try:
        with path.open("rb") as file:
            return parse(file.read(BYTES_MAX + 1))
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror}") from None


def parse(data: bytes) -> str:
    """Return the text without a byte order mark and surrounding whitespace. Raises ValueError, without the value."""
    if len(data) > BYTES_MAX:
        raise ValueError(f"is larger than {BYTES_MAX} bytes, the limit of a secret")
    value = decode_text(data).replace("\r\n", "\n").strip()
    if is_unfinished_pem(value):
        raise ValueError("has a BEGIN line without its END line; give the whole key")
    if not value:
        raise ValueError("is empty; write the secret into it")
    return value


def refuse_credentials(variables: Mapping[str, str]) -> None:
    """Raise ValueError, without the value, if a variable looks like a credential."""
    for name, value in variables.items():
        if looks_secret(name, value):
            raise ValueError(
                f"the variable {name} looks like a credential, and every reader and worker could see it; store it "
                f"with ringraft secret set {name}, and name it as a secret. If it is none, start the command "
                f"with: env {name}=VALUE, which every reader sees too"
            )


def looks_secret(name: str, value: str) -> bool:
    if _VALUE.search(value):
        return True
    return bool(_VARIABLE.search(name)) and len(value) >= VALUE_CHARS_MIN and not _SETTING.fullmatch(value)

"""Runs Slurm's commands on this machine or through ssh, and says what their failures mean."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from ringraft.config import inherited_environment
from ringraft.pools.providers.base import Cause, ProviderError, quoted
from ringraft.pools.providers.programs import NotDone, run_program

COMMAND_TIMEOUT_S = 28.0
"""Two commands fit in the time of one call."""
PASSED_VARIABLES: Final = (
    "PATH", "HOME", "USER", "LOGNAME", "LD_LIBRARY_PATH", "SLURM_CONF", "SLURM_CONF_SERVER", "SSH_AUTH_SOCK",
    "KRB5CCNAME",
)  # fmt: skip
"""All that the commands see of the leader's environment."""
REMOVED_VARIABLES: Final = (
    "SQUEUE_ACCOUNT", "SQUEUE_LICENSES", "SQUEUE_NAMES", "SQUEUE_PARTITION", "SQUEUE_QOS", "SQUEUE_USERS",
    "SQUEUE_FORMAT2", "SCANCEL_ACCOUNT", "SCANCEL_INTERACTIVE", "SCANCEL_NAME", "SCANCEL_PARTITION", "SCANCEL_QOS",
    "SCANCEL_STATE", "SBATCH_ARRAY_INX", "SBATCH_WAIT",
)  # fmt: skip
"""A profile on the login node may set these. They would hide jobs from the list, or make many of one."""
SSH_OPTIONS: Final = ("-T", "-a", "-x", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10", "-o", "LogLevel=ERROR")
OUTPUT_MARK: Final = "ringraft-output"
"""Separates a command's output from what the login's profile prints."""
QUOTA_WAIT_S: Final = 60.0
REFUSED_WAIT_S: Final = 900.0
"""Sites ban an address after a few failed logins within minutes."""

_SSH_REFUSED: Final = re.compile(r"Permission denied \(|Host key verification failed|Too many authentication failures")
_UNREACHED: Final = re.compile(
    r"ssh: (connect to host|Could not resolve)|\(connect failure\)|configuration (source|file)|[Mm]unge encode failed"
)
_NO_ANSWER: Final = re.compile(
    r"timed out|zero bytes|unable to contact|communication|connect|message|protocol|broken pipe", re.IGNORECASE
)
"""The request may have arrived, even if sbatch says that the submission failed."""
_QUOTA: Final = re.compile(r"MaxSubmit|GrpSubmit|temporarily (unavailable|unable)")
_REFUSED: Final = re.compile(
    r"(submission failed|allocation failure): |unrecognized option|is ambiguous|requires an argument"
    r"|doesn't allow an argument|sbatch: (error|fatal): (Invalid|invalid|.* mutually exclusive)"
)


async def run(
    words: Sequence[str], ssh: str | None, *, script: str = "", secrets: Sequence[str] = (), program: str = ""
) -> str:
    """Run a command with ``script`` as its input, and return all its output. Raises NotDone, ProviderError.

    Messages call it ``program``, or by its first word.
    """
    program = program or words[0]
    if ssh is not None:
        remote = shlex.join(["env", *(word for name in REMOVED_VARIABLES for word in ("-u", name)), *words])
        words = ["ssh", *SSH_OPTIONS, "--", f"ssh://{ssh.removeprefix('ssh://')}", f"echo {OUTPUT_MARK}; {remote}"]
    inherited = inherited_environment()
    environment = {name: value for name, value in inherited.items() if name in PASSED_VARIABLES}
    try:
        code, output, errors = await run_program(words, script, environment, COMMAND_TIMEOUT_S)
    except TimeoutError:
        raise _no_answer(program, ssh, f"it did not end within {COMMAND_TIMEOUT_S:g} s") from None
    except OSError as error:
        raise _not_installed(words[0], ssh, error.strerror) from None
    if code:
        raise _failure(program, ssh, code, errors or output, secrets)
    return f"{output.split(OUTPUT_MARK, 1)[-1]}\n{errors}"


def _failure(program: str, ssh: str | None, code: int, errors: str, secrets: Sequence[str]) -> ProviderError:
    # A login node's greeting comes first.
    said = quoted(" ".join(errors.splitlines()[-3:]), secrets) or f"exit code {code}"
    if _SSH_REFUSED.search(errors):
        fix = f"make `ssh {ssh} true` work without a question, for the user that runs ringraft on every voter"
        return NotDone(Cause.KEY, f"cannot log in to {ssh} ({said}); {fix}", REFUSED_WAIT_S)
    if code == 127 and ssh is None:
        return _not_installed(program, ssh, said)
    if code == 127:
        return NotDone(Cause.REQUEST, f"{program} is not found on {ssh} ({said}); put it on the PATH of ssh commands")
    if _UNREACHED.search(errors):
        return NotDone(Cause.UNAVAILABLE, str(_no_answer(program, ssh, said)))
    if _NO_ANSWER.search(errors):
        return _no_answer(program, ssh, said)
    if _QUOTA.search(errors):
        message = f"Slurm takes no more jobs for now ({said}); lower machines_max if that lasts"
        return NotDone(Cause.RATE_LIMIT, message, QUOTA_WAIT_S)
    if _REFUSED.search(errors):
        fix = "check gpu, gpu_count, slurm.partition, slurm.time and slurm.options against sinfo"
        return NotDone(Cause.REQUEST, f"Slurm refuses the job ({said}); {fix}")
    return _no_answer(program, ssh, said)


def _not_installed(program: str, ssh: str | None, said: str | None) -> NotDone:
    fix = "install it on every voter" + ("" if ssh else ", or name a login node in slurm.ssh")
    return NotDone(Cause.REQUEST, f"{program} cannot be run on the leader ({said}); {fix}")


def _no_answer(program: str, ssh: str | None, said: str) -> ProviderError:
    return ProviderError(
        Cause.UNAVAILABLE, f"{program} failed ({said}); check that squeue works on {ssh or 'the leader'}"
    )

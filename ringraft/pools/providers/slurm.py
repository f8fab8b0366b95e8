"""Slurm: each machine is one batch job on one node, whose name and comment are its label.

The start command is in the job's script, which Slurm shows only to the job's owner and to its administrators.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

from ringraft.gpu_models import memory_gb
from ringraft.pools.providers import slurm_commands
from ringraft.pools.providers.base import (
    Account,
    Blame,
    Cause,
    Machine,
    MachineOffer,
    Made,
    NotMade,
    Outcome,
    Pace,
    Phase,
    ProviderError,
    Search,
    Start,
    Unknown,
    fingerprint,
    quoted,
)
from ringraft.pools.providers.programs import NotDone
from ringraft.pools.providers.spec import WARNING_S, Spec, time_limit_s
from ringraft.state.gpu_names import is_named

STOP_TIMEOUT_S: Final = 300
"""A job ends this long after the signal to stop, or after a longer ``slurm.warning_s``, even if its worker hangs."""
LOG_DIRECTORY: Final = ".local/state/ringraft/slurm"
"""Within the home directory."""
LOG_DAYS: Final = 7
LOCAL_PACE: Final = Pace(empty_list_s=1800)
SSH_PACE: Final = Pace(create_s=2, delete_s=2, list_s_min=10, list_s_max=300, empty_list_s=1800, search_s_max=900)
"""Each call is a login, and sites ban frequent ones. A worker joins and leaves without a list."""
NO_GRES: Final = "node"
"""The id of an offer that adds no ``--gres``. Any other id is the value of that option."""

WHO: Final = 'echo "User = $(id -u)"; echo "Login = $(uname -n)"; scontrol show config 2>/dev/null'
FACTS: Final = re.compile(r"^(User|Login|ClusterName|SlurmctldHost\[0\]|SlurmctldPort) *= (\S+)", re.MULTILINE)

LIST_FORMAT: Final = "job|%i|%T|%N|%r|%j"
LIST: Final = ("squeue", "--me", "--all", "--states=all", f"--format={LIST_FORMAT}")
"""``squeue --jobs`` fails for a job that is gone, and sacct may be off."""
LIST_HEADER: Final = "job|JOBID|STATE|"
"""Its absence shows that something other than squeue has answered."""
LISTED: Final = re.compile(r"^job\|(\d+)\|([A-Z_]+)\|([^|\n]*)\|([^|\n]*)\|(\S+)$", re.MULTILINE)
ENDED: Final = {
    "OUT_OF_MEMORY": Blame.LIMIT,
    **dict.fromkeys(("BOOT_FAIL", "COMPLETED", "FAILED"), Blame.UNKNOWN),
    **dict.fromkeys(("CANCELLED", "DEADLINE", "NODE_FAIL", "PREEMPTED", "TIMEOUT"), Blame.PROVIDER),
}
"""squeue lists such a job for ``MinJobAge``, by default five minutes."""
FIXES: Final = {"OUT_OF_MEMORY": "; raise --mem in slurm.options", "TIMEOUT": "; raise slurm.time or slurm.warning_s"}
PHASES: Final = {
    "RUNNING": Phase.RUNNING, "SIGNALING": Phase.RUNNING, "RESIZING": Phase.RUNNING, "CONFIGURING": Phase.STARTING,
    "COMPLETING": Phase.ENDING, "STAGE_OUT": Phase.ENDING, "SUSPENDED": Phase.STOPPED, "STOPPED": Phase.STOPPED,
}  # fmt: skip
"""Any other state is a kind of waiting."""
STUCK: Final = {
    r"PartitionTimeLimit|MaxWall": "the time limit is above what Slurm allows; lower slurm.time",
    r"Invalid(Account|QOS)|(Account|QOS)NotAllowed": "correct --account or --qos in slurm.options",
    r"Partition(Config|NodeLimit)|BadConstraints|Per(Job|Node)|QOSMin|MaxMemPerLimit": (
        "no node may run such a job; check gpu_count, slurm.time and slurm.options against the partition's limits"
    ),
    r"[Hh]eld": "the job is held; let it go with scontrol release, or cancel it",
    r"DependencyNeverSatisfied": "remove --dependency from slurm.options",
}
"""The reasons that waiting does not cure, and their fixes."""
WAITS: Final = {
    r"Resources|Priority|None": "it waits for its turn",
    r"ReqNodeNotAvail|DOWN|Partition(Down|Inactive)|Reserv": "its nodes are down or reserved; see sinfo",
    r"QOS|Assoc": "the account is at one of its limits",
}

SCRIPT: Final = """\
#!/bin/bash -l
umask 077
{log}
{setup}
# Without device isolation a job sees all GPUs. Slurm numbers them by their PCI address.
[ -n "$SLURM_JOB_GPUS" ] || export CUDA_VISIBLE_DEVICES=
export CUDA_DEVICE_ORDER=PCI_BUS_ID
# Jobs may share a host and a home directory.
data=$(mktemp -d -p "${{SLURM_TMPDIR:-${{TMPDIR:-/tmp}}}}" --suffix="-ringraft-$SLURM_JOB_ID") && cd "$data" || exit
trap 'cd /; chmod -R u+w "$data"; rm -rf "$data"' EXIT
(
{command} --data-dir "$data/worker"
) &
worker=$!
kill_later() {{
    for _ in $(seq {stop_timeout_s}); do sleep 1; kill -0 $worker 2>/dev/null || return; done
    kill -KILL $worker
}}
trap 'kill -TERM $worker; kill_later &' TERM
while wait $worker; code=$?; kill -0 $worker 2>/dev/null; do :; done
exit $code
"""
LOG: Final = f"""\
logs=~/{LOG_DIRECTORY}
mkdir -p "$logs" && exec >>"$logs/$SLURM_JOB_ID.log" 2>&1
find "$logs" -name '*.log' -mtime +{LOG_DAYS} -delete"""


@dataclass(frozen=True, slots=True)
class Slurm:
    """A pool's access to a Slurm cluster."""

    spec: Spec
    end_command: str = ""
    listed: str | None = None
    """What squeue printed in the login that identified the account."""

    @property
    def pace(self) -> Pace:
        return SSH_PACE if self._ssh else LOCAL_PACE

    async def identified(self) -> tuple[Slurm, Account]:
        """The user at a Slurm. Where scontrol does not say which Slurm it is, the host stands for it."""
        said = await slurm_commands.run(("/bin/sh", "-c", f"{WHO}; {shlex.join(LIST)}"), self._ssh, program="squeue")
        who, header, jobs = said.partition(LIST_HEADER)
        facts = dict(FACTS.findall(who))
        if "ClusterName" in facts:
            facts.pop("Login", None)
        return replace(self, listed=header + jobs), (fingerprint("slurm", *sorted(facts.items())),)

    async def billed(self) -> Collection[str]:
        return ()

    async def credit(self) -> float | None:
        return None

    async def offers(self, search: Search) -> list[MachineOffer]:
        """What Slurm would accept. It finds most impossible requests here, before anything waits."""
        gres = await self._gres()
        said = await self._run(*self._sbatch(gres), "--test-only", script="#!/bin/sh\n")
        cpus = re.search(r"using (\d+) processors", said)
        spec = self.spec
        place = spec.options.get("partition", "")
        return [MachineOffer(gres, spec.gpu, spec.gpu_count, 0.0, cpus=int(cpus[1]) if cpus else None, location=place)]

    async def create(self, offer: MachineOffer, label: str, start: Start) -> Outcome:
        words = [
            *self._sbatch(offer.id, start.avoided_hosts),
            f"--job-name={label}",
            f"--comment={label}",
            "--parsable",
        ]
        try:
            said = await self._run(*words, script=self._script(start), secrets=start.secrets)
        except NotDone as error:
            return NotMade(error)
        except ProviderError as error:
            return Unknown(error)
        ids = re.findall(r"^(\d+)(?:;\S+)?$", said, re.MULTILINE)
        if len(ids) == 1:
            return Made(ids[0], 0.0)
        return Unknown(ProviderError(Cause.UNAVAILABLE, f"sbatch printed no job id ({quoted(said, start.secrets)})"))

    async def machines(self, prefix: str) -> list[Machine]:
        said = await self._run(*LIST) if self.listed is None else self.listed
        if LIST_HEADER not in said:
            message = f"squeue printed no list ({quoted(said)}); check that it works on {self._ssh or 'the leader'}"
            raise ProviderError(Cause.UNAVAILABLE, message)
        return [_machine(*job) for job in LISTED.findall(said) if job[4].startswith(prefix)]

    async def delete(self, machine_id: str) -> None:
        phase = next((one.phase for one in await self.machines("") if one.id == machine_id), Phase.ENDING)
        if phase is Phase.RUNNING:
            # Only the script is signalled, so that the worker can store its programs' checkpoints.
            await self._run("scancel", "--batch", "--signal=TERM", machine_id)
        elif phase not in (Phase.ENDING, Phase.GONE):
            await self._run("scancel", machine_id)

    @property
    def _ssh(self) -> str | None:
        return self.spec.options.get("ssh")

    async def _run(self, *words: str, script: str = "", secrets: tuple[str, ...] = ()) -> str:
        return await slurm_commands.run(words, self._ssh, script=script, secrets=secrets)

    def _given(self, *starts: str) -> list[str]:
        return [option for option in self.spec.options.get("options", ()) if option.startswith(starts)]

    async def _gres(self) -> str:
        """The GPUs in Slurm's words. Each site names its types, such as ``a100`` or ``nvidia_geforce_rtx_4090``."""
        spec = self.spec
        if not spec.gpu_count or self._given("--gres=gpu", "--gpus=", "--gpus-per-"):
            return NO_GRES
        if not spec.gpu:
            return f"gpu:{spec.gpu_count}"
        partition = [f"--partition={spec.options['partition']}"] if "partition" in spec.options else []
        said = await self._run("sinfo", "--noheader", "--format=%G", *partition)
        types = sorted(set(re.findall(r"\bgpu:([\w.-]+):\d", said)))
        named = [name for name in types if is_named(spec.gpu, name, memory_gb(name) or 0)]
        if types and not named:
            message = f"Slurm has no GPU named {spec.gpu!r}, only {quoted(', '.join(types))}"
            fix = f"set gpu to one of them, or add --gres=gpu:TYPE:{spec.gpu_count} to slurm.options"
            raise ProviderError(Cause.REQUEST, f"{message}; {fix}")
        return ":".join(["gpu", *named[:1], str(spec.gpu_count)])

    def _sbatch(self, gres: str, avoided_hosts: tuple[str, ...] = ()) -> list[str]:
        options = self.spec.options
        limit_s = time_limit_s(options.get("time", "0"))
        warning_s = options.get("warning_s", min(WARNING_S, limit_s // 4) or WARNING_S)
        # Of an option that is given twice, sbatch takes the last.
        words = ["sbatch", "--chdir=/", "--output=/dev/null", *options.get("options", ())]
        words += [f"--{name}={options[name]}" for name in ("partition", "time") if name in options]
        if gres != NO_GRES:
            words.append(",".join([*self._given("--gres=")[-1:], gres]) if self._given("--gres=") else f"--gres={gres}")
        if avoided_hosts:
            excluded = [option.partition("=")[2] for option in self._given("--exclude=")[-1:]]
            words.append(f"--exclude={','.join([*excluded, *avoided_hosts])}")
        return [*words, "--nodes=1", "--ntasks=1", "--no-requeue", "--export=NONE", f"--signal=B:TERM@{warning_s}"]

    def _script(self, start: Start) -> str:
        setup = "\n".join(
            f"eval {shlex.quote(line)} || {{ echo 'line {number} of slurm.setup failed' >&2; exit 1; }}"
            for number, line in enumerate(self.spec.options.get("setup", ()), 1)
        )
        log = "" if self._given("--output=") else LOG
        stop_timeout_s = max(STOP_TIMEOUT_S, self.spec.options.get("warning_s", 0))
        return SCRIPT.format(log=log, setup=setup, command=start.command.rstrip(), stop_timeout_s=stop_timeout_s)


def _machine(job_id: str, state: str, node: str, reason: str, name: str) -> Machine:
    if state in ENDED:
        detail = f"Slurm ended job {job_id} as {state}{FIXES.get(state, '')}"
        return Machine(job_id, name, Phase.GONE, 0.0, node, detail, blame=ENDED[state])
    phase = PHASES.get(state, Phase.QUEUED)
    if phase is not Phase.QUEUED:
        return Machine(job_id, name, phase, 0.0, node, "Slurm has suspended it" if phase is Phase.STOPPED else "")
    fix = next((text for pattern, text in STUCK.items() if re.search(pattern, reason)), None)
    why = fix or next((text for pattern, text in WAITS.items() if re.search(pattern, reason)), "see squeue")
    return Machine(job_id, name, phase, 0.0, "", f"pending in Slurm ({quoted(reason)}): {why}", fix is not None)

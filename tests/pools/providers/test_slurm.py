"""The provider for Slurm, against a real Slurm on this machine and through a real sshd."""

from __future__ import annotations

import asyncio
import os
import shutil

import pytest
import uvloop

from ringraft.pools.providers import slurm, slurm_commands
from ringraft.pools.providers.base import (
    Cause,
    MachineOffer,
    Made,
    NotMade,
    Phase,
    ProviderError,
    Search,
    Start,
    Unknown,
)
from ringraft.pools.providers.catalog import open_provider
from ringraft.pools.providers.spec import spec_of
from tests.integration.cluster import ROOT
from tests.pools.providers.kit import TOKEN, rent
from tests.pools.providers.slurm_site import LOGIN, slurm_site
from tests.waiting import leave_time, until

ODD = 'it\'s $(touch ~/ran) `touch ~/ran`; "é" {x} %j'
WAITS = "while :; do sleep 0.1; done"
MEASURE = '"from ringraft.worker.machine.container import *; print(cpus(), memory().total)"'
PLAIN = MachineOffer(slurm.NO_GRES, "", 0, 0.0)


@pytest.fixture(scope="module")
def running_site():
    with slurm_site() as site:
        yield site


@pytest.fixture
def site(running_site, monkeypatch):
    for name, value in running_site.environment.items():
        monkeypatch.setenv(name, value)
    yield running_site
    running_site.run("scancel", "--me")


def provider_of(options=None, **fields):
    return open_provider(spec_of({"provider": "slurm", "slurm": options or {}, **fields}), credentials={}, endpoints={})


def start_of(script):
    """Like the real start command, it replaces the shell and takes more words."""
    return Start(f"TOKEN={TOKEN} exec sh -c '{script}' sh", (TOKEN,))


async def listed(provider, prefix, condition):
    async def look():
        return condition(found := await provider.machines(prefix)) and [found]

    return (await until(look, poll_s=0.1))[0]


@pytest.mark.parametrize("login", [{}, pytest.param({"ssh": LOGIN}, marks=pytest.mark.long)], ids=["local", "ssh"])
async def test_a_job_gets_only_its_own_and_is_told_before_it_ends(site, monkeypatch, tmp_path, login):
    monkeypatch.setenv("LEADERS_SECRET", "of the leader")
    monkeypatch.setenv("SLURM_JWT", "of the leader")
    (site.home / ".bashrc").write_text("echo Welcome; echo 42; export SQUEUE_NAMES=other SBATCH_ARRAY_INX=1-3\n")
    options = {
        "time": "10:00",
        "options": ["--cpus-per-task=1", "--mem=1G", f"--wckey={ODD}"],
        "setup": ["export SET='up here'"],
    }
    provider = provider_of(options | login, gpu="RTX 4090")
    [offer] = await provider.offers(Search())
    assert (offer.id, offer.cpus, offer.price_per_hour) == ("gpu:rtx_4090:1", 1, 0)
    start = start_of(
        f'out={tmp_path}/$SLURM_JOB_ID; trap "echo stopped >> $out; exit" TERM; '
        f"OFFERS=$(cd {ROOT}; python -c {MEASURE}) DATA=$2 env > $out.new; mv $out.new $out; {WAITS}"
    )
    made = [await provider.create(offer, f"{tmp_path.name}-{number}", start) for number in range(2)]
    assert [type(one) for one in made] == [Made, Made], made
    await until(lambda: all((tmp_path / one.id).exists() for one in made))

    machines = await provider.machines(tmp_path.name)
    assert {one.id: (one.phase, one.host) for one in machines} == {one.id: (Phase.RUNNING, "node1") for one in made}
    assert await provider.machines("theirs") == []
    public = site.run("scontrol", "--details", "show", "job") + site.run("squeue", "--format=%all")
    assert f"Comment={tmp_path.name}-0" in public
    assert TOKEN not in public
    texts = [(tmp_path / one.id).read_text() for one in made]
    first, second = (dict(line.partition("=")[::2] for line in text.splitlines()) for text in texts)
    assert "of the leader" not in texts[0]
    assert (first["SET"], first["OFFERS"]) == ("up here", f"1 {1 << 30}")
    assert {first["CUDA_VISIBLE_DEVICES"], second["CUDA_VISIBLE_DEVICES"]} == {"0", "1"}
    assert first["DATA"] != second["DATA"]
    assert not (site.home / "ran").exists()

    for one in made:
        await provider.delete(one.id)
    await listed(provider, tmp_path.name, lambda found: all(job.phase is Phase.GONE for job in found))
    assert all((tmp_path / one.id).read_text().endswith("stopped\n") for one in made)
    assert list(site.scratch.iterdir()) == []
    await provider.delete(made[0].id)


async def test_an_impossible_request_that_stays_pending_is_explained_and_can_be_deleted(site):
    provider = provider_of({"time": "4:00:00"})
    made = await provider.create(PLAIN, "long-1", start_of(WAITS))
    [job] = await listed(provider, "long", lambda found: found[0].is_stuck)
    assert (job.phase, job.host) == (Phase.QUEUED, "")
    assert "(Partition" in job.detail
    assert "slurm.time" in job.detail
    await provider.delete(made.id)
    [job] = await provider.machines("long")
    assert (job.phase, job.detail) == (Phase.GONE, f"Slurm ended job {made.id} as CANCELLED")


async def test_a_job_that_waits_for_its_turn_is_not_stuck(site):
    provider = provider_of({"options": ["--begin=now+1hour"]})
    await rent(provider, "later-1")
    [job] = await provider.machines("later")
    assert (job.phase, job.is_stuck) == (Phase.QUEUED, False)


@pytest.mark.parametrize(
    ("options", "fields", "said"),
    [
        ({"partition": "nowhere"}, {}, "partition"),
        ({"options": ["--no-such-option"]}, {}, "unrecognized option"),
        ({"options": ["--mem=lots"]}, {}, "--mem"),
        ({"ssh": LOGIN, "options": ["--mem=1T"]}, {}, "not available"),
        ({}, {"gpu_count": 3}, "not available"),
    ],
)
async def test_a_request_that_slurm_refuses_is_not_made(site, options, fields, said):
    provider = provider_of(options, **fields)
    with pytest.raises(ProviderError, match=said) as caught:
        await provider.offers(Search())
    outcome = await provider.create(
        MachineOffer("gpu:3", "", 3, 0.0) if fields else PLAIN, "refused-1", start_of(WAITS)
    )
    assert (caught.value.cause, type(outcome), outcome.error.cause) == (Cause.REQUEST, NotMade, Cause.REQUEST)


async def test_an_unknown_gpu_lists_the_sites_names(site):
    with pytest.raises(ProviderError, match="no GPU named 'H100', only rtx_4090"):
        await provider_of(gpu="H100").offers(Search())


async def test_an_avoided_host_is_not_used(site):
    outcome = await provider_of().create(PLAIN, "avoid-1", Start("true", avoided_hosts=("node1",)))
    assert isinstance(outcome, NotMade)


@pytest.mark.parametrize(
    ("login", "cause", "said"),
    [("stranger@127.0.0.1:2222", Cause.KEY, "cannot log in"), ("127.0.0.1:2223", Cause.UNAVAILABLE, "refused")],
)
async def test_a_failed_login_makes_nothing_and_is_no_empty_list(site, login, cause, said):
    provider = provider_of({"ssh": login})
    outcome = await provider.create(PLAIN, "login-1", start_of(WAITS))
    assert (type(outcome), outcome.error.cause) == (NotMade, cause)
    with pytest.raises(ProviderError, match=said):
        await provider.machines("login")


async def test_an_account_is_a_user_at_a_slurm_by_whatever_way_it_is_reached(site, monkeypatch, tmp_path):
    async def account(**options):
        return (await provider_of(options).identified())[1]

    def replace_by(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    found = [await account()]
    assert await account(ssh=LOGIN) == found[0]
    real = shutil.which("scontrol")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    replace_by("uname", "echo another-login-node")
    assert await account() == found[0]
    for name, script in [
        ("scontrol", f"{real} show config | sed '/^ClusterName/s/$/2/'"),
        ("scontrol", f"{real} show config | sed '/^SlurmctldHost/s/= /= other/'"),
        ("id", "echo 4242"),
        ("scontrol", "exit 1"),
        ("uname", "echo a-third"),
    ]:
        replace_by(name, script)
        found.append(await account())
    assert len(set(found)) == 6


@pytest.fixture
def commands(tmp_path, monkeypatch):
    """Replace Slurm's commands by a script, for failures that a real Slurm does not produce on demand."""

    def replace_by(script):
        for name in ("sbatch", "squeue"):
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path))
    return replace_by


@pytest.mark.parametrize(
    "script",
    [
        "echo 'sbatch: error: Batch job submission failed: Socket timed out on send/recv operation' >&2; exit 1",
        "echo 'Connection to login closed by remote host.' >&2; exit 255",
        "exit 1",
        "echo This account is not available",
        "exec /bin/sleep 600",
    ],
)
async def test_a_command_without_a_clear_answer_is_unknown_and_no_empty_list(commands, monkeypatch, script):
    commands(script)
    if "sleep" in script:
        monkeypatch.setattr(slurm_commands, "COMMAND_TIMEOUT_S", 0.1)
    assert isinstance(await provider_of().create(PLAIN, "ours-1", start_of(WAITS)), Unknown)
    with pytest.raises(ProviderError):
        await provider_of().machines("ours")


def test_a_command_that_ends_while_the_voters_loop_is_busy_is_heard(commands):
    commands("echo 17")

    async def create():
        async def stall():
            while True:
                leave_time(0.02, for_="the command to end while the event loop is blocked")
                await asyncio.sleep(0)

        stalling = asyncio.create_task(stall())
        outcome = await provider_of().create(PLAIN, "ours-1", start_of(WAITS))
        stalling.cancel()
        return outcome

    assert uvloop.run(create()) == Made("17", 0)


async def test_a_leader_without_slurm_names_the_login_node(commands):
    outcome = await provider_of().create(PLAIN, "ours-1", start_of(WAITS))
    assert isinstance(outcome, NotMade)
    assert "slurm.ssh" in str(outcome.error)

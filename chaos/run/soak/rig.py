"""The soak's processes: three voters, an object store, a provider's mock with its machines, and a receiver."""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
import shutil
import site
import sys
import sysconfig
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from chaos.live import object_store
from chaos.live.processes import NodeProcess, Nodes
from chaos.live.starters import ForkServer
from chaos.live.starvation import LoadAwareTimeout
from chaos.live.webhook import Receiver, webhook
from chaos.providers.market import Market
from chaos.providers.server import stand_in
from chaos.run.final_reads import NotSettled
from chaos.run.soak import voter
from ringraft.client import Client, ClientError
from ringraft.client.nodes import Raft
from ringraft.client.subject import Subject
from ringraft.config import isolated_environment
from ringraft.data.objects.bucket import Bucket
from ringraft.release import archives

S = TypeVar("S", bound=Subject)

VOTERS: Final = 3
POLL_S: Final = 0.25
TELL_S: Final = 20.0
STALL_S: Final = 180.0
"""A wait fails after this long without progress. Time in which the processes wait for a CPU does not count."""
LISTED_FILES, WINDOW_ITEMS, BACKUPS_KEPT, SEGMENT_BYTES = 20, 8, 2, 65_536
AGES: Final = {"queue.retention_s": 2, "queue.key_grace_s": 2, "archive.fold_after_s": 2}
"""The cluster-wide ages, as they are lowered."""
SETTINGS: Final = {
    "data.games_retention_s": 1, "data.models_retention_s": 1, "data.sync_s": 1,
    "campaign.listed_files_max": LISTED_FILES, "campaign.training_window": WINDOW_ITEMS,
    "campaign.kept_states_per_doubling": 8, "backup.every_s": 1, "backup.keep": BACKUPS_KEPT,
    "raft.snapshot_entries": 100, "raft.segment_bytes": SEGMENT_BYTES, "events.ring_size": 64,
    "queue.backoff_cap_s": 1, "notify.voter_down_s": 2, "notify.clear_s": 86_400, "http.idle_timeout_s": 30,
    # A stall of this machine changes no leader, and neither its disk nor its made-up GPUs cause a notice.
    "raft.heartbeat_ms": 250, "raft.election_min_ms": 6000, "raft.election_max_ms": 8000,
    "data.spare_bytes": 0, "data.free_bytes_min": 0, "notify.idle_s": 86_400,
}  # fmt: skip


@dataclass(slots=True)
class Rig:
    folder: Path
    nodes: Nodes
    client: Client
    secret: str
    bucket: Bucket
    market: Market
    receiver: Receiver
    restore_flags: list[str]
    tell: Callable[[str], None] = lambda _: None
    """Gets the reason of a wait that takes long."""

    @property
    def voters(self) -> list[NodeProcess]:
        return list(self.nodes.nodes.values())

    @property
    def journal(self) -> Path:
        return self.folder / "journal"

    def machine_logs(self) -> list[Path]:
        return sorted(self.folder.glob("provider/machines/*/output.log"))

    def timeout(self) -> LoadAwareTimeout:
        return LoadAwareTimeout(STALL_S, lambda: [one.pid for one in self.voters if one.is_running])

    async def until(self, lacking: Callable[[], Awaitable[str]]) -> None:
        """Wait until ``lacking`` names nothing that is still wrong. Raises NotSettled."""
        deadline, tell_s = self.timeout(), time.monotonic() + TELL_S
        while True:
            asked_s = time.monotonic()
            if not (why := await self._asked(lacking)):
                return
            if deadline.is_over():
                raise NotSettled(f"{why}, after {deadline.describe()}")
            if time.monotonic() > tell_s:
                self.tell(why)
                tell_s += TELL_S
            # Slow answers are asked for less often.
            await asyncio.sleep(max(POLL_S, time.monotonic() - asked_s))

    async def _asked(self, lacking: Callable[[], Awaitable[str]]) -> str:
        for one in self.voters:
            if not one.is_running and not one.was_killed:
                raise NotSettled(f"{one.node_id} has ended by itself: {one.log_tail()}")
        try:
            return await lacking()
        except ClientError as error:
            return str(error)

    async def leader(self) -> NodeProcess:
        found: list[NodeProcess] = []

        async def lacking() -> str:
            for one in self.voters:
                if one.is_running and (await Raft(self.client, address=one.url).status())["role"] == "leader":
                    found.append(one)
            return "" if found else "no voter leads"

        await self.until(lacking)
        return found[0]

    async def ask(self, subject: type[S]) -> S:
        """Calls to the leader alone, each of which waits for its answer however slow this machine is."""
        return subject(self.client, address=(await self.leader()).url)

    async def restore(self) -> None:
        """Lose every voter with its disk, and start new ones from the store's newest backup. Raises NotSettled."""
        await self.nodes.kill()
        if faults := [one for one in await asyncio.gather(*map(self._restore, self.voters)) if one]:
            raise NotSettled(f"the backup cannot be restored: {faults[0]}")
        await self.nodes.start()
        await self.nodes.ready()

    async def _restore(self, node: NodeProcess) -> str:
        """Return the command's output if it has failed."""
        await asyncio.to_thread(shutil.rmtree, node.directory)
        peers = ",".join(f"{one.node_id}={one.address}" for one in self.voters)
        command = await asyncio.create_subprocess_exec(
            sys.executable, "-c", "from ringraft.cli.main import main; main()", "backup", "restore",
            *self.restore_flags, "--node-id", node.node_id, "--data-dir", node.directory, "--peers", peers,
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
            env=isolated_environment(self.folder / "home"),
        )  # fmt: skip
        output, _ = await command.communicate()
        return f"exit code {command.returncode}: {output.decode()}" if command.returncode else ""


def _lend_packages(releases: Path) -> None:
    """Give the machines an earlier release with this Python's packages, so that they download only ringraft itself."""
    earlier = releases / f"earlier-{archives.platform_tag()}"
    packages = earlier / "venv" / "lib" / Path(sysconfig.get_path("stdlib")).name / "site-packages"
    (packages / "ringraft").mkdir(parents=True)
    # Its name sorts before deferred.pth, which would download the other packages.
    (packages / "borrowed.pth").write_text("\n".join([*site.getsitepackages(), site.getusersitepackages()]))
    note = {"release": "earlier", "needs": archives.describe().start.name}
    (earlier / "release.json").write_text(json.dumps(note))


@contextlib.asynccontextmanager
async def running(folder: Path, settings: Mapping[str, object]) -> AsyncIterator[Rig]:
    """Start everything in ``folder``, and end it afterwards. Raises NotReady."""
    async with contextlib.AsyncExitStack() as stack:
        fork_server = await stack.enter_async_context(ForkServer(prepare=voter.__name__))
        endpoint = stack.enter_context(object_store.seaweedfs(folder / "store"))
        provider = stack.enter_context(stand_in("vast", folder / "provider"))
        _lend_packages(folder / "provider" / "machines" / "shared" / "releases")
        access, secret = object_store.access(endpoint, "soak"), secrets.token_hex(32)
        for name, text in (("keys", access.as_file()), ("secret", secret), ("journal", "")):
            (folder / name).touch(mode=0o600)
            (folder / name).write_text(text)
        places = {
            "auth.secret_file": folder / "secret", "node.log_dir": folder / "logs", "data.store": access.url,
            "data.store_endpoint": endpoint, "data.store_credentials_file": folder / "keys",
        }  # fmt: skip
        given = {name: str(value) for name, value in {**settings, **places}.items()}
        nodes = Nodes.plan(folder, VOTERS, fork_server, given)
        for one in nodes.nodes.values():
            one.arguments += provider.flags
        stack.push_async_callback(nodes.kill)
        await nodes.start()
        await nodes.ready()
        client = await stack.enter_async_context(Client(nodes.urls, token=secret, timeout_s=STALL_S))
        flags = [access.url, "--store-endpoint", endpoint, "--store-credentials-file", str(folder / "keys")]
        yield Rig(folder, nodes, client, secret, Bucket(access), provider.market, stack.enter_context(webhook()), flags)

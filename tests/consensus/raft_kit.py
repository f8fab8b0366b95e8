"""A deterministic Raft cluster in one thread, on a virtual clock that jumps to the next timer."""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import msgpack
from aiohttp import web

from ringraft.consensus.base import NotLeader, Unavailable
from ringraft.consensus.config import RaftConfig
from ringraft.consensus.core.messages import Message, decode_all
from ringraft.consensus.modes.candidate import Times
from ringraft.consensus.modes.switch import RAFT_ONLY, Modes
from ringraft.consensus.node import RaftNode
from ringraft.consensus.raft import RaftConsensus
from ringraft.consensus.transport.peers import LinkListener
from ringraft.consensus.voters import LocalNode
from ringraft.node.modes import modes
from ringraft.state.commands import Cancel
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Applied, Command, Done, Entry, Epoch, Outcome
from ringraft.state.records import VoterTable
from tests.consensus.memory_disk import DEATHS, Died, MemoryDisk
from tests.waiting import advance, until

T = TypeVar("T")
DIRECTORY = Path("/data")


@dataclass(eq=False)
class Work:
    """A call that a node has submitted to an executor."""

    executor: Any
    act: Callable[[], Any]
    future: asyncio.Future[Any]
    runs_late: bool
    """Whether the call takes effect at the end of its simulated duration instead of at the start."""
    timer: asyncio.TimerHandle | None = None

    def run(self) -> tuple[Any, Exception | None]:
        try:
            return self.act(), None
        except Exception as error:  # noqa: BLE001  # passed to the future, as an executor does
            return None, error

    def resolve(self, result: Any, error: Exception | None) -> None:
        if self.future.done():
            return
        if error is not None:
            self.future.set_exception(error)
        else:
            self.future.set_result(result)


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop on virtual time. Time stands still while any callback is ready, then jumps to the next timer.

    Executor calls run inline, or take the time that ``work_takes_s`` returns. Such a call takes effect at its start or
    at its end, so a node that crashes in between may or may not have made it.
    """

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 1000.0
        self._clock_resolution = 1e-9
        self.work_takes_s: Callable[[Any], tuple[float, bool]] = lambda executor: (0.0, False)
        """For an executor: (duration of a call in seconds, whether the call takes effect at its end)."""
        self.works: list[Work] = []

    def time(self) -> float:
        return self.now_s

    # Private attributes of the base class, which has no public access to its ready and scheduled callbacks.
    _ready: Any
    _scheduled: Any
    _timer_cancelled_count: int

    def _run_once(self) -> None:
        if not self._ready:
            while self._scheduled and self._scheduled[0]._cancelled:
                self._scheduled[0]._scheduled = False
                heapq.heappop(self._scheduled)
                self._timer_cancelled_count -= 1
            assert self._scheduled, "deadlock: all tasks are waiting and no timer is set"
            self.now_s = max(self.now_s, self._scheduled[0]._when)
        super()._run_once()  # type: ignore[misc]

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        takes_s, runs_late = self.work_takes_s(executor)
        work = Work(executor, lambda: func(*args), self.create_future(), runs_late)
        if takes_s <= 0:
            work.resolve(*work.run())
            return work.future
        self.works.append(work)
        outcome = None if runs_late else work.run()
        work.timer = self.call_later(takes_s, self._end_work, work, outcome)
        return work.future

    def _end_work(self, work: Work, outcome: tuple[Any, Exception | None] | None) -> None:
        self.works.remove(work)
        work.resolve(*(outcome or work.run()))


def run(scenario: Coroutine[Any, Any, T]) -> T:
    """Run a scenario on virtual time."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(scenario)


class LoopClock:
    """A node's clocks on virtual time."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.ahead_s = 0.0
        """This clock's lead over the loop's. A test raises it to simulate a pause of this node alone."""

    def monotonic_s(self) -> float:
        return self._loop.now_s + self.ahead_s

    def monotonic_ms(self) -> int:
        return int(self.monotonic_s() * 1000)

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + int(self._loop.now_s * 1000)


class Notes:
    """A ``Replicated`` whose state is a list of notes: the ids of the applied Cancel commands, in order.

    A real state machine keeps the voter table and the epoch.
    """

    def __init__(self) -> None:
        self.machine = StateMachine(strict=True)
        self.log_ms = 0
        self.notes: list[str] = []
        self.entries: list[tuple[int, Entry]] = []
        self.restored = self.given_up = 0
        self.is_awaited = False

    @property
    def generation(self) -> int:
        return self.machine.epoch.generation

    @property
    def epoch(self) -> Epoch:
        return self.machine.epoch

    def is_drained(self, node_id: str) -> bool:
        return node_id.lower() in self.machine.tables.drained

    @property
    def begun_by(self) -> str:
        return self.machine.tables.begun_by

    @property
    def mode(self) -> str:
        return self.machine.tables.mode

    @property
    def voter_table(self) -> VoterTable:
        return self.machine.voter_table

    def apply(self, index: int, entry: Entry) -> Applied:
        assert not self.entries or index > self.entries[-1][0], "an entry was applied twice, or out of order"
        assert entry.log_ms >= self.log_ms, "log time went back"
        self.entries.append((index, entry))
        self.log_ms = entry.log_ms
        outcomes: list[Outcome] = []
        for command, outcome in zip(entry.commands, self.machine.apply(index, entry).outcomes, strict=True):
            if isinstance(command.op, Cancel):
                self.notes.append(str(command.op.work_id))
                outcome = Done({"count": len(self.notes), "index": index})
            outcomes.append(outcome)
        return Applied(tuple(outcomes), ())

    def prepare(self) -> Iterator[None]:
        return self.machine.hash_in_steps()

    def snapshot(self) -> Iterator[bytes]:
        notes, log_ms = list(self.notes), self.log_ms
        yield msgpack.packb([log_ms, b"".join(self.machine.snapshot())])
        for start in range(0, len(notes), 10):
            yield msgpack.packb(notes[start : start + 10])

    def rebuild(self) -> Rebuilding:
        return Rebuilding(self)


class Rebuilding:
    """Rebuilds ``Notes`` from the chunks of a snapshot."""

    def __init__(self, state: Notes) -> None:
        self.state = state
        self.chunks: list[Any] = []

    def take(self, chunk: bytes) -> Iterator[None]:
        self.chunks.append(msgpack.unpackb(chunk))
        yield

    def end(self) -> None:
        assert self.chunks, "a snapshot has at least one chunk"

    def replace(self) -> Iterator[None]:
        state = self.state
        state.log_ms, snapshot = self.chunks[0]
        state.machine = StateMachine.restore([snapshot], strict=True)
        state.notes = [note for chunk in self.chunks[1:] for note in chunk]
        state.entries = []
        state.restored += 1
        return iter(())

    def give_up(self) -> Iterator[None]:
        self.state.given_up += 1
        return iter(())


class Network:
    """The links between all nodes. A link keeps messages in order, and loses those in flight when it is cut."""

    def __init__(self, loop: VirtualLoop, rng: random.Random) -> None:
        self.loop = loop
        self.rng = rng
        self.nodes: dict[str, MemoryLinks] = {}
        self.cut: set[tuple[str, str]] = set()
        self.duplicate = 0.0
        self.reorder = False
        self.delay_ms = (0.2, 0.8)
        self.bytes_per_s: dict[tuple[str, str], float] = {}
        """The bandwidth of slow links, by (source, target). Messages on such a link queue up in order."""
        self.sent: list[tuple[str, str, Message]] = []
        self.record_sent = False
        self.tamper: Callable[[str, str, Message], bool] | None = None
        """A filter for messages. It returns False to drop one."""

    def is_open(self, source: str, target: str) -> bool:
        """Whether both nodes run, one of them knows the other, and the link is not cut."""
        if source not in self.nodes or target not in self.nodes or (source, target) in self.cut:
            return False
        return source in self.nodes[target].peers or target in self.nodes[source].peers

    def refresh(self) -> None:
        """Tell every node which of its links are up, a moment later."""
        for links in self.nodes.values():
            for peer in self.nodes:
                self.loop.call_later(0.002, links.refresh_link, peer)

    def partition(self, *sides: Iterable[str]) -> None:
        groups = [set(side) for side in sides]
        side_of = {name: number for number, group in enumerate(groups) for name in group}
        names = list(side_of)
        self.cut = {(a, b) for a in names for b in names if side_of[a] != side_of[b]}
        self.refresh()

    def heal(self) -> None:
        self.cut = set()
        self.refresh()


class MemoryLinks:
    """``Links`` over a Network."""

    def __init__(self, network: Network, node_id: str, peers: Iterable[str]) -> None:
        self.network = network
        self.node_id = node_id
        self.peers = [peer for peer in peers if peer != node_id]
        self.up: dict[str, int] = {}
        self.busy_until_s: dict[str, float] = {}
        self.generation = 0
        self.listener: LinkListener | None = None

    async def start(self, listener: LinkListener) -> None:
        self.listener = listener
        self.network.nodes[self.node_id] = self
        self.network.refresh()

    async def stop(self) -> None:
        self.disconnect(refuses=False)

    def follow(self, peers: Mapping[str, str]) -> None:
        self.peers = list(peers)
        if self.listener is not None:
            self.network.refresh()

    def disconnect(self, *, refuses: bool) -> None:
        if self.network.nodes.get(self.node_id) is not self:
            return
        del self.network.nodes[self.node_id]
        self.listener = None
        for other in self.network.nodes.values():
            self.network.loop.call_later(0.001, other.refresh_link, self.node_id)
            if refuses:
                self.network.loop.call_later(0.003, other.refused, self.node_id)

    def refresh_link(self, peer: str) -> None:
        """Notify the listener if the link to ``peer`` has gone up or down."""
        is_up = peer != self.node_id and self.network.is_open(self.node_id, peer)
        if self.listener is None or is_up == (peer in self.up):
            return
        self.generation += 1
        if is_up:
            self.up[peer] = self.generation
        else:
            del self.up[peer]
        self.listener.on_link(peer, is_up)

    def refused(self, peer: str) -> None:
        if self.listener is not None and peer not in self.network.nodes:
            self.listener.on_refused(peer)

    def send(self, peer: str, frame: bytes) -> None:
        network = self.network
        if peer not in self.up:
            return
        for message in decode_all(frame):
            if network.record_sent:
                network.sent.append((self.node_id, peer, message))
            if network.tamper is not None and not network.tamper(self.node_id, peer, message):
                continue
            copies = 2 if network.rng.random() < network.duplicate else 1
            for _ in range(copies):
                at_s = network.loop.time() + network.rng.uniform(*network.delay_ms) / 1000
                slow = network.bytes_per_s.get((self.node_id, peer))
                if slow is not None:
                    at_s = max(at_s, self.busy_until_s.get(peer, 0.0)) + len(frame) / slow
                if not network.reorder:
                    at_s = max(at_s, self.busy_until_s.get(peer, 0.0) + 1e-6)
                    self.busy_until_s[peer] = at_s
                network.loop.call_at(at_s, self._deliver, peer, self.up[peer], message)

    def _deliver(self, peer: str, generation: int, message: Message) -> None:
        target = self.network.nodes.get(peer)
        if self.up.get(peer) == generation and self.network.is_open(self.node_id, peer) and target is not None:
            if target.listener is not None:
                target.listener.on_messages(self.node_id, [message])

    async def accept_peer(self, request: web.Request) -> web.StreamResponse:
        raise NotImplementedError("messages come through the simulated network")


class Cluster:
    """Nodes that can be killed and started again on the same disks."""

    def __init__(
        self,
        count: int,
        *,
        seed: int = 1,
        config: RaftConfig | None = None,
        mode: str | None = None,
        priorities: Mapping[str, int] | None = None,
        times: Times | None = None,
    ) -> None:
        """``mode`` is the consensus mode. With None the nodes run plain Raft, without a mode in the log."""
        self.mode = mode
        self.priorities = dict(priorities or {})
        self.times = times or Times()
        self.consensus: dict[str, RaftConsensus] = {}
        self.reported_modes: dict[str, list[str]] = {}
        """The modes that were reported to each node's ``on_mode`` since its last start."""
        self.loop: VirtualLoop = asyncio.get_running_loop()  # type: ignore[assignment]
        self.rng = random.Random(seed)
        self.network = Network(self.loop, self.rng)
        self.names = [f"n{number}" for number in range(1, count + 1)]
        self.config = config or RaftConfig()
        self.disks = {name: MemoryDisk() for name in self.names}
        self.nodes: dict[str, RaftNode] = {}
        self.states: dict[str, Notes] = {}
        self.initial_voters = list(self.names)
        """The configured voters. All other nodes join later."""
        self.data_ids = {name: f"{name}-1" for name in self.names}
        self.incarnations = dict.fromkeys(self.names, 0)
        self.versions: dict[str, int] = {}
        """The command version of each node that simulates another release."""
        self.removed: set[str] = set()
        self.failures: dict[str, BaseException] = {}
        self.expected_failures = False
        self.disk_ms: dict[str, tuple[float, float]] = {}
        """The range of each node's sync durations in milliseconds. The syncs of other nodes take no time."""
        self.may_delay_completion = False
        """If True, some syncs take effect at once, and only their completion is delayed."""
        self.loop.work_takes_s = self._work_takes_s

    def _work_takes_s(self, executor: Any) -> tuple[float, bool]:
        for name, node in self.nodes.items():
            if name in self.disk_ms and executor in (node._syncer._thread, node._snapshot_thread):
                return self.rng.uniform(*self.disk_ms[name]) / 1000, not (
                    self.may_delay_completion and self.rng.random() < 0.5
                )
        return 0.0, False

    async def start(self, *names: str) -> None:
        for name in names or [name for name in self.names if name not in self.nodes]:
            assert name not in self.nodes, f"{name} runs already"
            self.states[name] = state = Notes()
            self.incarnations[name] += 1
            version = self.versions.get(name, COMMAND_VERSION)
            self.reported_modes[name] = reported = []
            policies = modes(priority=self.priorities.get(name, 0), times=self.times)
            self.consensus[name] = consensus = RaftConsensus(
                own=LocalNode(name, f"{name}:1", self.data_ids[name], self.incarnations[name], version),
                voters={voter: f"{voter}:1" for voter in self.initial_voters} if name in self.initial_voters else {},
                contacts={} if name in self.initial_voters else {voter: f"{voter}:1" for voter in self.initial_voters},
                data_dir=DIRECTORY,
                replicated=state,
                config=self.config,
                secret=None,
                cluster_id="test",
                clock=LoopClock(self.loop),
                rng=random.Random(self.rng.random()),
                on_failure=lambda error, name=name: self.failures.__setitem__(name, error),  # type: ignore[misc]
                on_removed=lambda name=name: self.removed.add(name),  # type: ignore[misc]
                links=MemoryLinks(self.network, name, []),
                disk=self.disks[name],
                modes=RAFT_ONLY if self.mode is None else Modes(policies, self.mode, reported.append),
            )
            await consensus.start()
            self.nodes[name] = consensus.node

    def wipe(self, name: str) -> None:
        """Empty the data directory of a stopped node."""
        assert name not in self.nodes
        self.disks[name] = MemoryDisk()
        self.data_ids[name] = f"{name}-{int(self.data_ids[name].split('-')[1]) + 1}"
        self.incarnations[name] = 0

    def add_empty_directory(self, name: str) -> None:
        """Set up a new node with an empty data directory."""
        self.disks[name], self.data_ids[name], self.incarnations[name] = MemoryDisk(), f"{name}-1", 0

    def kill(self, name: str, *, refuses: bool = True) -> None:
        """Kill a node as ``kill -9`` does: it sends and writes nothing more."""
        node = self.nodes.pop(name)
        links = node.links
        assert isinstance(links, MemoryLinks)
        links.disconnect(refuses=refuses)
        node._halt()
        del self.consensus[name]
        node.modes.policy.end()
        self.states.pop(name)
        disk = self.disks[name]
        for work in [
            work for work in self.loop.works if work.executor in (node._syncer._thread, node._snapshot_thread)
        ]:
            self.loop.works.remove(work)
            assert work.timer is not None
            work.timer.cancel()
            work.future.cancel()
            if work.runs_late and self.rng.random() < 0.5:
                # The node crashes in the middle of this call.
                disk.die_at, disk.death = disk.operations + self.rng.randint(1, 6), self.rng.choice(DEATHS)
                with contextlib.suppress(Died):
                    work.run()
                disk.die_at = None
        self.disks[name] = disk.after_kill()

    def cut_power(self, *names: str) -> None:
        """Kill the nodes, and randomly keep, lose or tear their unsynced writes."""
        for name in names or sorted(self.nodes):
            if name in self.nodes:
                self.kill(name)
            self.disks[name] = self.disks[name].after_power_cut(self.rng)

    async def stop(self) -> None:
        for node in self.nodes.values():
            await node.stop()
        assert self.expected_failures or not self.failures, self.failures

    async def until(self, holds: Callable[[], Any], limit_s: float = 10.0, *, poll_s: float = 0.001) -> Any:
        """Wait on the virtual clock, and fail at once if a node fails."""

        def look() -> Any:
            value = holds()
            assert value or self.expected_failures or not self.failures, self.failures
            return value

        return await until(look, limit_s, poll_s=poll_s, describe=self.describe)

    def describe(self) -> str:
        return "\n" + "\n".join(str(node.status()) for node in self.nodes.values())

    def leader_now(self) -> str | None:
        """The leader that a majority follows, once it has a voter table and no membership change in progress."""
        for name, node in self.nodes.items():
            if (
                not node.status().role == "leader"
                or not node.voter_set.is_formed
                or node._membership._pending_change is not None
            ):
                continue
            if self.mode is not None and self.consensus[name].status().role != "leader":
                continue
            followers = [other for other, its in self.nodes.items() if its.status().leader_id == name]
            voters = [voter.node_id for voter in node.status().voters]
            if len([n for n in followers if n in voters]) * 2 > len(voters):
                return name
        return None

    async def leader(self) -> str:
        return str(await self.until(self.leader_now))

    async def deposed(self, old: str) -> str:
        """Wait for a leader other than ``old``, and return it."""
        return str(await self.until(lambda: self.leader_now() not in (None, old) and self.leader_now()))

    async def write(self, note: str, *, deadline_s: float = 5.0) -> int:
        """Write a note through the leader, retrying until it is acknowledged. Returns the number of notes."""
        while True:
            name = await self.leader()
            try:
                outcome = await self.consensus[name].propose(Command(Cancel(work_id=note)), deadline_s=deadline_s)
                assert isinstance(outcome, Done)
                return int(outcome.value["count"])
            except (NotLeader, Unavailable):
                await advance(0.005)

    async def converged(self, limit_s: float = 10.0) -> list[str]:
        """Wait until all nodes have the same notes, and return them."""

        def same() -> bool:
            states = [state.notes for state in self.states.values()]
            indexes = {node.log.applied_index() for node in self.nodes.values()}
            return len(indexes) == 1 and all(notes == states[0] for notes in states)

        await self.until(same, limit_s)
        return next(iter(self.states.values())).notes


@contextlib.asynccontextmanager
async def cluster(
    count: int,
    *,
    seed: int = 1,
    config: RaftConfig | None = None,
    mode: str | None = None,
    priorities: Mapping[str, int] | None = None,
    times: Times | None = None,
) -> AsyncIterator[Cluster]:
    made = Cluster(count, seed=seed, config=config, mode=mode, priorities=priorities, times=times)
    await made.start()
    try:
        yield made
    finally:
        await made.stop()


def note(text: str) -> Command:
    return Command(Cancel(work_id=text))

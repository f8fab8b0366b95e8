"""Carries out ``ringraft pool try``. ``machines/pool_trial.py`` says how the machine is given back in every case."""

from __future__ import annotations

import asyncio
import secrets
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from ringraft.bundles import bundle
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import count_bar, echo_err, log_text
from ringraft.client import ApiError, Client, ClientError, Queue
from ringraft.client.lock import Lock
from ringraft.client.pools import Pools
from ringraft.client.transfer import put_file
from ringraft.games import manifest
from ringraft.machines import pool_trial
from ringraft.machines.providers import WITH_IMAGE
from ringraft.payloads.job import JobConfig, TrialConfig
from ringraft.pools.document import dollars, order_of, pool_of
from ringraft.pools.images import image_warnings
from ringraft.responses.pools import Pool, RentedMachine

POLL_S: Final = 0.5
LOCK_S: Final = 60.0
"""The machine is given back this long after the cluster has last heard of the command."""
GIVE_BACK_S: Final = 300.0
LAST_OUTPUT_S: Final = 5.0
FILE_MIB: Final = 8
DEAD_ENDS: Final = ("no_offer", "paused", "budget_spent")
STEPS: Final = ("offer", "rent", "boot", "join", "cuda", "file", "game", "give back")


@dataclass(frozen=True, slots=True)
class Game:
    """The game to try, and how."""

    directory: Path
    games: int
    params: Mapping[str, str]
    play_s: int


@dataclass(slots=True)
class Report:
    """The answer of ``pool try``. Money is in dollars."""

    pool: str
    ok: bool = True
    steps: list[pool_trial.Step] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    host: str | None = None
    price_per_hour: float | None = None
    games_per_item: int | None = None
    """The size of a loop's self-play items, for which the two rates hold."""
    games_per_hour: float | None = None
    games_per_dollar: float | None = None
    spend: float = 0.0
    is_interrupted: bool = False


class _StepFailed(Exception):
    pass


class Trial:
    """One trial of a pool.yaml. Each step is printed on stderr when it has ended."""

    def __init__(
        self, client: Client, settings: Mapping[str, Any], game: Game | None, limit_s: int, *, any_image: bool
    ) -> None:
        self._checks_image = settings["provider"] in WITH_IMAGE and not any_image
        self._client, self._pools, self._queue = client, Pools(client), Queue(client)
        self._settings, self._game, self._limit_s = settings, game, limit_s
        self._pool = pool_of(order_of(settings))
        self._name = f"try-{secrets.token_hex(4)}"
        self._report = Report(self._name)
        self._view: Pool | None = None
        self._machine: RentedMachine | None = None
        self._shown_wait = ""
        self._step, self._begun_s = STEPS[0], time.monotonic()

    async def run(self) -> Report:
        """Raises CommandFailed or ClientError only before anything is rented. A second signal ends the wait."""
        task = asyncio.current_task()
        assert task is not None
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
        try:
            return await self._run()
        except asyncio.CancelledError:
            raise click.Abort from None

    async def _run(self) -> Report:
        with tempfile.TemporaryDirectory(prefix="ringraft-trial-") as scratch:
            game_config = {} if self._game is None else await self._upload(self._game, Path(scratch, "game.tar"))
            settings = self._trial_settings(game_config)
            if not await self._has_offer(settings):
                return self._report
            lock = Lock(self._client, pool_trial.lock_of(self._name), holder=self._name, ttl_s=LOCK_S)
            try:
                async with lock:
                    await self._try(settings, game_config, Path(scratch))
            except ClientError:
                if not lock.token:
                    raise
        await self._give_back()
        return self._report

    async def _upload(self, game: Game, archive: Path) -> dict[str, Any]:
        """Return the config of the game's item."""
        if not self._pool.setting("allow_code"):
            raise CommandFailed(
                ExitCode.USAGE, "--game needs machines that run your code; set worker: {allow_code: true}"
            )
        try:
            declared = await asyncio.to_thread(manifest.load, game.directory)
            packed = await asyncio.to_thread(bundle.pack, game.directory, archive, setup_files=declared.setup_files)
        except (manifest.ManifestError, bundle.BundleError) as error:
            raise CommandFailed(ExitCode.USAGE, f"--game {game.directory}: {error}") from None
        self._warn(*packed.warnings)
        worker = {name: self._pool.setting(name) for name in ("slots", "pass_environment")}
        return JobConfig.fields(secrets=declared.secrets) | TrialConfig.fields(
            step=pool_trial.GAME,
            file=await put_file(self._client, archive),
            games=game.games,
            params=dict(game.params),
            play_s=game.play_s,
            worker=worker | {"capabilities": self._pool.worker["capabilities"]},
        )

    def _trial_settings(self, game_config: Mapping[str, Any]) -> dict[str, Any]:
        worker = {"work_types": [pool_trial.WORK_TYPE], "trial": pool_trial.digest(game_config)}
        settings = {**self._settings, "name": self._name, "machines_min": 1, "machines_max": 1}
        settings["worker"] = {**settings.get("worker", {}), **worker}
        if price := self._pool.spec.price_max_per_hour:
            most = price * self._limit_s / 3600
            settings["budget"] = min(most, settings.get("budget", most))
        return settings

    async def _has_offer(self, settings: Mapping[str, Any]) -> bool:
        with self._doing("offer"):
            try:
                offers = await self._pools.offers(self._settings)
            except ApiError as error:
                if error.code != "conflict":
                    raise
                self._note("failed", error.detail)
                return False
        if self._checks_image and (fault := next(image_warnings(self._pool.spec), None)):
            self._note("failed", f"{fault}, or pass --any-image")
            return False
        self._warn(*offers["warnings"])
        if (why := offers["no_offer"]) is not None:
            self._note("failed", f"{why['detail']}; {why['fix']}")
            return False
        limit = f", with a budget of {dollars(settings['budget'])}" if "budget" in settings else ""
        self._note("ok", f"renting one machine as pool {self._name}{limit}")
        return True

    async def _try(self, settings: Mapping[str, Any], game_config: Mapping[str, Any], scratch: Path) -> None:
        try:
            async with asyncio.timeout(self._limit_s):
                await self._start(settings)
                await self._check_cuda()
                if self._report.ok:
                    await self._check_file(scratch)
                if self._report.ok and game_config:
                    await self._check_game(game_config)
        except (_StepFailed, ClientError) as error:
            self._note("failed", str(error))
        except TimeoutError:
            self._note("failed", f"--limit-s ({self._limit_s}) has passed; {self._last_word() or 'raise it'}")
        except asyncio.CancelledError:
            self._report.is_interrupted = True
            self._note("failed", "interrupted; the machine is given back, even if you interrupt again")
            if (task := asyncio.current_task()) is not None:
                task.uncancel()

    async def _start(self, settings: Mapping[str, Any]) -> None:
        with self._doing("rent"):
            await self._pools.add(settings)
            machine = await self._until(lambda one: one["provider_id"] is not None)
        price = f", at {dollars(machine['price_per_hour'])} an hour" if machine["price_per_hour"] else ""
        host = f" on host {machine['host']}" if machine["host"] else ""
        self._note("ok", f"machine {machine['provider_id']}{host}{price}")
        with self._doing("boot"):
            await self._until(lambda one: one["has_booted"])
        self._note("ok", "the provider has started it")
        with self._doing("join"):
            machine = await self._until(lambda one: one["has_joined"])
        self._note("ok", f"its worker is {machine['node_id']}")

    async def _check_cuda(self) -> None:
        with self._doing("cuda"):
            if not self._pool.spec.gpu_count or self._pool.setting("gpu_try_cuda") is False:
                self._note("skipped", "the pool has no GPUs, or turns the test off")
                return
            # The pool keeps a machine in its start until the GPUs are those of its offer.
            await self._until(lambda one: one["state"] == "running")
            [step] = (await self._result(await self._add(TrialConfig.fields(step=pool_trial.CUDA))))["steps"]
        self._note(step["state"], step["detail"])

    async def _check_file(self, scratch: Path) -> None:
        with self._doing("file"):
            content = secrets.token_bytes(FILE_MIB << 20)
            await asyncio.to_thread((scratch / "sent").write_bytes, content)
            sha256 = await put_file(self._client, scratch / "sent")
            work_id = await self._add(TrialConfig.fields(step=pool_trial.FILE, file=sha256))
            await self._result(work_id)
            paths = await self._queue.download(work_id, scratch / "received")
            if [await asyncio.to_thread(path.read_bytes) for path in paths] != [content[::-1]]:
                raise _StepFailed("the file that the machine has stored is wrong")
        self._note("ok", f"it has fetched {FILE_MIB} MiB, and stored as much")

    async def _check_game(self, config: Mapping[str, Any]) -> None:
        report = self._report
        self._step, self._begun_s = "game", time.monotonic()
        work_id = await self._add(config)
        showing = asyncio.create_task(self._show_output(work_id))
        try:
            result = await self._result(work_id)
            await asyncio.wait({showing}, timeout=LAST_OUTPUT_S)
        finally:
            showing.cancel()
        for step in result["steps"]:
            self._record(step["name"], step["state"], step["detail"], step["seconds"])
        self._warn(*result["warnings"])
        report.games_per_hour = result["games_per_hour"] if report.ok else None
        report.games_per_item = result["games_per_item"] if report.ok else None
        if report.games_per_hour and report.price_per_hour:
            report.games_per_dollar = round(report.games_per_hour / report.price_per_hour, 1)

    async def _show_output(self, work_id: str) -> None:
        with suppress(ClientError):
            async for text in self._queue.follow_logs(work_id):
                print(log_text(text), end="", file=sys.stderr, flush=True)

    async def _give_back(self) -> None:
        """Wait for the leader, which acts on the released lock."""
        try:
            with self._doing("give back"):
                async with asyncio.timeout(GIVE_BACK_S):
                    await self._poll(self._is_gone)
        except (TimeoutError, ClientError):
            self._note("failed", f"not confirmed yet; the cluster goes on trying: see ringraft pool show {self._name}")
        else:
            self._note("ok", "the provider lists no machine of this trial")

    async def _add(self, config: Mapping[str, Any]) -> str:
        assert self._machine is not None
        count = self._pool.spec.gpu_count
        added = await self._queue.add(
            pool_trial.WORK_TYPE,
            config,
            work_id=f"{self._name}-{TrialConfig.of(config).step}",
            group=self._name,
            target_node=self._machine["node_id"],
            requirements={"gpu": {"count": count}} if count else {},
            max_attempts=1,
            timeout_s=self._limit_s,
        )
        return added.work_id

    async def _result(self, work_id: str) -> pool_trial.Result:
        async def has_finished() -> bool:
            self._require_machine(is_gone=await self._is_gone())
            return (await self._queue.item(work_id)).finished_at is not None

        await self._poll(has_finished)
        item = await self._queue.item(work_id)
        if item.state != "COMPLETED":
            raise _StepFailed(item.error or f"{work_id} is {item.state}")
        result: pool_trial.Result = item.result
        return result

    async def _until(self, condition: Callable[[RentedMachine], bool]) -> RentedMachine:
        async def holds() -> bool:
            is_gone = await self._is_gone()
            if self._machine is not None and condition(self._machine):
                return True
            self._require_machine(is_gone=is_gone)
            self._show_wait()
            return False

        await self._poll(holds)
        assert self._machine is not None
        return self._machine

    async def _poll(self, is_done: Callable[[], Awaitable[bool]]) -> None:
        """Wait out a cluster that does not answer, for as long as the lock would last."""
        answered_s = time.monotonic()
        while True:
            try:
                if await is_done():
                    return
                answered_s = time.monotonic()
            except ClientError:
                if time.monotonic() - answered_s > LOCK_S:
                    raise
            await asyncio.sleep(POLL_S)

    async def _is_gone(self) -> bool:
        """Read the pool, and note its machine and its spend."""
        try:
            self._view = view = await self._pools.get(self._name)
        except ApiError as error:
            if error.code != "not_found":
                raise
            return True
        self._machine = machine = next(iter((*view["machines"], *view["ended"])), None)
        self._report.spend = view["spend"]
        if machine is not None:
            self._report.host, self._report.price_per_hour = machine["host"], machine["price_per_hour"]
        return False

    def _require_machine(self, *, is_gone: bool) -> None:
        """Raise _StepFailed if the machine is leaving, or none will come."""
        view, machine = self._view, self._machine
        if is_gone or view is None or view["state"] == "removing":
            raise _StepFailed(
                f"pool {self._name} was removed, by hand or because this command was cut off for too long"
            )
        if machine is not None and machine["state"] in ("draining", "deleting", "ended"):
            if any(one["host"] == machine["host"] for one in view["avoided"]):
                self._warn(f"to try another host, add avoid_hosts: [{machine['host']}] to the pool's file")
            raise _StepFailed(machine["detail"])
        if machine is None and (why := view["not_growing"]) is not None and why["code"] in DEAD_ENDS:
            raise _StepFailed(why["detail"])
        urgent = (one["detail"] for one in view["problems"] if one["is_urgent"])
        if (machine is None or machine["state"] == "queued") and (detail := next(urgent, None)):
            raise _StepFailed(detail)

    def _show_wait(self) -> None:
        """A queue has no timeout but ``--limit-s``, and only its reason tells whether the wait can end."""
        machine = self._machine
        if machine is not None and machine["state"] == "queued" and machine["detail"] not in ("", self._shown_wait):
            self._shown_wait = machine["detail"]
            echo_err(f"queued: {self._shown_wait}")

    def _last_word(self) -> str:
        if self._machine is not None:
            return self._machine["detail"]
        why = None if self._view is None else self._view["not_growing"]
        return "" if why is None else why["detail"]

    @contextmanager
    def _doing(self, step: str) -> Iterator[None]:
        self._step, self._begun_s = step, time.monotonic()
        with count_bar(step) as progress:
            progress(STEPS.index(step), len(STEPS))
            yield

    def _warn(self, *warnings: str) -> None:
        self._report.warnings += warnings
        for warning in warnings:
            echo_err(f"warning: {warning}")

    def _note(self, state: str, detail: str) -> None:
        """End the current step."""
        self._record(self._step, state, detail, round(time.monotonic() - self._begun_s, 2))

    def _record(self, name: str, state: str, detail: str, seconds: float) -> None:
        self._report.steps.append({"name": name, "state": state, "detail": detail, "seconds": seconds})
        self._report.ok &= state != "failed"
        echo_err(f"{state:<7} {seconds:6.1f} s  {name}: {detail}")

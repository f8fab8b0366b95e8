"""Keeps one worker running: restarts it after a crash, moves it to a new release, and notices a lost cluster.

A rented container has no init system, and this may be its first process. So it also reaps orphaned processes.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable

from ringraft.fleet.bare.install import Installed, Releases
from ringraft.fleet.bare.last_words import LastWords
from ringraft.fleet.bare.voters import ReleaseOffer, Unavailable, Voters
from ringraft.fleet.onhost.prefix import Refused
from ringraft.release.stub import EXIT_REFUSED, PAUSE_MAX_S, pause, say

TICK_S = 0.25
POLL_S = 20.0
"""Interval at which a voter is asked for its release."""
REFUSALS_MAX = 3
"""Rounds in which the voters must refuse the token. A follower learns of a new token a moment after the leader."""
RESTART_MAX_S = 60.0
"""The longest pause before a crashed worker starts again. A worker that ran for this long starts again at once."""
REINSTALL_S = 1800.0
"""The pause after a new release could not be installed or started."""
TRIAL_S = 60.0
"""The earlier release is kept until a worker of the new one has run for this long."""
TRIAL_CRASHES_MAX = 3
LOST_STOP_S = 120.0
"""The time that a worker gets to stop when its cluster is lost."""


class Lost(Exception):
    """No voter with a leader has accepted this machine for the stated time."""


class Supervisor:
    """Installs and runs ``ringraft-worker`` with ``arguments`` and ``environment``."""

    def __init__(
        self,
        voters: Voters,
        releases: Releases,
        arguments: list[str],
        environment: dict[str, str],
        lost_after_s: float | None,
        *,
        keeps_reason: bool,
    ) -> None:
        """With ``keeps_reason``, the worker's standard error passes through this process."""
        self._keeps_reason = keeps_reason
        self._last_words: LastWords | None = None
        self._voters = voters
        self._releases = releases
        self._arguments = arguments
        self._environment = environment
        self._lost_after_s = lost_after_s
        self._failing_since_s: float | None = None
        self._install_after_s = 0.0
        self._worker: subprocess.Popen[bytes] | None = None
        self._next: Installed | None = None
        self._earlier: Installed | None = None
        """The release to go back to, while the current one is on trial."""

    def first_release(self, prepare: Callable[[ReleaseOffer], None]) -> Installed:
        """Install the cluster's release, and wait for the cluster if needed. Raises Refused, Lost."""
        begun_s, refusals = time.monotonic(), 0
        while True:
            offers, faults = [], {}
            for offer in self._voters.offers():
                offers.append(offer)
                try:
                    if offer.release is None:
                        raise Unavailable(offer.manifest["fault"])
                    prepare(offer)
                    return self._releases.install(offer)
                except Unavailable as error:
                    faults[offer.address] = error
                except Refused as refusal:
                    return self._instead(refusal)
            failures = self._voters.failures | faults
            refused = [one for one in failures.values() if isinstance(one, Refused) and one.code == "token"]
            if refused and not offers:
                if (refusals := refusals + 1) >= REFUSALS_MAX:
                    raise refused[0]
                pause(TICK_S * refusals)
                continue
            self._note_contact(any(offer.manifest["has_leader"] for offer in offers))
            say("; ".join(f"{address}: {error}" for address, error in failures.items()) + "; trying again")
            pause(min(1 + (time.monotonic() - begun_s) / 4, PAUSE_MAX_S))

    def _instead(self, refusal: Refused) -> Installed:
        """Return an earlier release, since a worker of that is better than none. Raises ``refusal``."""
        with contextlib.suppress(OSError):
            if refusal.code != "token" and (earlier := self._releases.newest()) is not None:
                say(f"{refusal.detail}; running {earlier.release} instead")
                self._install_after_s = time.monotonic() + REINSTALL_S
                return earlier
        raise refusal

    def run(self, current: Installed) -> None:
        """Run the worker until it stops on request. Raises Refused if it refuses to start, and Lost."""
        restart_s, crashes = 0.0, 0
        with contextlib.suppress(OSError):
            self._earlier = self._releases.newest(but=current.release)
        while True:
            if self._next is not None:
                if self._earlier is None:
                    self._earlier = current
                else:
                    current.hold.close()
                current, self._next, crashes = self._next, None, 0
            self._remove_unused()
            begun_s = time.monotonic()
            code = self._run_once(current)
            reason = self._reason()
            if code == 0:
                return
            crashes += code is not None
            if self._earlier is not None and (code == EXIT_REFUSED or crashes >= TRIAL_CRASHES_MAX):
                say(f"the worker of {current.release} does not start; going back to {self._earlier.release}")
                current.hold.close()
                current, self._earlier = self._earlier, None
                self._install_after_s = time.monotonic() + REINSTALL_S
                continue
            if code == EXIT_REFUSED:
                raise Refused("worker", "the worker refuses to run" + (f": {reason}" if reason else "; see its log"))
            if code is not None:
                restart_s = 1.0 if time.monotonic() - begun_s > RESTART_MAX_S else min(2 * restart_s + 1, RESTART_MAX_S)
                how = f"was killed by signal {-code}" if code < 0 else f"exited with {code}"
                say(f"the worker {how}; starting it again in {restart_s:g} s")
                pause(restart_s)
                self._poll(current)

    def _remove_unused(self) -> None:
        with contextlib.suppress(OSError):
            self._releases.remove_unused()

    def _reason(self) -> str:
        """Wait until the output of the worker that has exited is passed on, and return its last message."""
        return "" if self._last_words is None else self._last_words.read()

    def _run_once(self, current: Installed) -> int | None:
        """Return the worker's exit code, or None if it was stopped for a new release."""
        say(f"starting the worker of {current.release}")
        command = [str(current.python), "-I", "-m", "ringraft.cli.worker", "--end-with-parent", str(os.getpid())]
        try:
            # In a session of its own, Ctrl-C reaches the worker once: a second signal would end it abruptly.
            self._worker = subprocess.Popen(
                [*command, *self._arguments], env=self._environment, start_new_session=True,
                stderr=subprocess.PIPE if self._keeps_reason else None,
            )  # fmt: skip
        except OSError as error:
            raise Refused("worker", f"{current.python} cannot be started: {error.strerror}") from None
        self._last_words = None if self._worker.stderr is None else LastWords(self._worker.stderr)
        interval_s = min(POLL_S, (self._lost_after_s or POLL_S * 4) / 4)
        poll_s, proven_s = time.monotonic() + interval_s, time.monotonic() + TRIAL_S
        while (code := self._exit_code()) is None:
            if self._earlier is not None and time.monotonic() >= proven_s:
                self._earlier.hold.close()
                self._earlier = None
                self._remove_unused()
            pause(TICK_S)
            if current.is_awaited():
                self._releases.complete(current)
            if time.monotonic() >= poll_s:
                if self._poll(current):
                    say("the worker holds no item, and restarts with the cluster's new release")
                    self.stop()
                    return None
                poll_s = time.monotonic() + interval_s
        return code

    def _exit_code(self) -> int | None:
        """Reap the processes that have ended, and return the worker's exit code if it is among them."""
        assert self._worker is not None
        while self._worker.returncode is None and (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == self._worker.pid:
                self._worker.returncode = os.waitstatus_to_exitcode(ended[1])
        return self._worker.returncode

    def _poll(self, current: Installed) -> bool:
        """Install a new release, and return whether the worker should move to it now. Raises Lost."""
        led = (offer for offer in self._voters.offers() if offer.manifest["has_leader"])
        offer = next(led, None)
        self._note_contact(offer is not None)
        if offer is None or offer.release is None:
            return False
        if self._next is not None:
            if self._next.release == offer.release:
                return bool(offer.manifest["is_idle"])
            self._next.hold.close()
            self._next = None
        # While the voters differ, an update is under way, and may yet be rolled back.
        is_due = offer.release != current.release and time.monotonic() >= self._install_after_s
        if is_due and all(other.release == offer.release for other in led):
            try:
                self._next = self._releases.install(offer)
                say(f"{offer.release} is installed, and starts when the worker holds no item")
            except (Unavailable, Refused) as error:
                say(f"{offer.release} is not installed yet: {error}")
                self._install_after_s = time.monotonic() + (REINSTALL_S if isinstance(error, Refused) else 0)
        return False

    def _note_contact(self, has_contact: bool) -> None:
        now_s = time.monotonic()
        if has_contact or self._lost_after_s is None:
            self._failing_since_s = None
        elif self._failing_since_s is None:
            self._failing_since_s = now_s
            say(f"no voter with a leader accepts this machine; it gives up in {self._lost_after_s:g} s")
        elif now_s - self._failing_since_s >= self._lost_after_s:
            raise Lost

    def stop(self, within_s: float | None = None) -> int:
        """Stop the worker gracefully, and return its exit code. After ``within_s`` it is killed."""
        if self._worker is None or self._worker.poll() is not None:
            return 0
        # Slurm and systemd signal every process. SIGUSR2 does not count as the worker's second stop signal.
        self._worker.send_signal(signal.SIGUSR2)
        try:
            code = self._worker.wait(within_s)
        except subprocess.TimeoutExpired:
            self._worker.kill()
            code = self._worker.wait()
        self._reason()
        # A worker that has no handler yet has also started no item.
        return 0 if code in (0, -signal.SIGUSR2) else 1

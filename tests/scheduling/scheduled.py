"""A state machine whose claims go through the real scheduler, as they do on a leader."""

from ringraft.scheduling.reasons import standing_of
from ringraft.scheduling.scheduler import Scheduler
from ringraft.state import commands as ops
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.model import Command
from tests.state.support import LIMITS, Queue, restored


class Scheduled(Queue):
    """The pass that a leader makes once a second runs before and after each step in time."""

    checks_every = 1
    """Checking the invariants reads every item, so tests with long logs check only some of their entries."""

    def __init__(self, limits=LIMITS, version=None):
        self.scheduler = Scheduler()
        super().__init__(limits, version)

    @property
    def tables(self):
        return self.machine.tables

    def do(self, op, step_ms=0, key=None):
        if step_ms:
            self.schedule()
            outcome = super().do(ops.Tick(), step_ms)
            self.schedule()
            if isinstance(op, ops.Tick):
                return outcome
        return super().do(self.chosen(op) if isinstance(op, ops.Claim) else op, key=key)

    def chosen(self, claim):
        if claim.copies or claim.gpu_name or claim.picks:
            return claim  # The test has chosen in the scheduler's place.
        command = Command(self.scheduler.choose(self.tables, claim, self.log_ms))
        return fit_to_version(command, self.machine.voter_table).op

    def apply(self, commands, step_ms=0):
        outcomes = super().apply(commands, step_ms)
        self.scheduler.applied(self.entries[-1], self.applied)
        self.scheduler.revoked.follow(self.tables, self.entries[-1], self.machine.revoked)
        return outcomes

    def check_invariants(self):
        if self.index % self.checks_every == 0:
            super().check_invariants()

    def schedule(self):
        for op in self.scheduler.run(self.tables, self.log_ms):
            self.done(op)

    def change_leader(self):
        """Go on with only what a snapshot has."""
        self.schedule()
        restored(self)
        self.scheduler = Scheduler()

    def would_wake(self, node_id):
        return self.scheduler.has_work(self.tables, ops.Claim(node_id, None, 1, None, None), self.log_ms)

    def view(self):
        return self.scheduler.view(self.tables, self.log_ms)

    def why(self, work_id):
        return self.machine.why(work_id, standing=standing_of(self.view(), self.tables.item(work_id)))

    def reserved(self):
        """Return the workers that the log has as reserved after the next pass."""
        self.schedule()
        return sorted(name for one in self.tables.logged_reservations for name in one.workers)

"""The Prometheus metrics."""

from ringraft.consensus.base import Role, Status, Timeouts
from ringraft.state.model import Done, Epoch, Rejected
from ringraft.telemetry.metrics import Metrics, Snapshot
from tests.telemetry.entries import applied


class Source:
    def metrics_snapshot(self):
        timeouts = Timeouts(300, 500, 4000)
        status = Status(Role.LEADER, "n1", Epoch(0, 7), True, "n1", 40, 38, 41, 10, 4096, 0.0, (), timeouts)
        work = {"by_status": {"PENDING": 3}, "by_type": {"selfplay": 3}, "oldest_pending_age_s": 1.5}
        return Snapshot(
            status,
            work,
            {"alive": 2},
            {"alive": 1},
            {"not_leader": 4},
            {("H100", "alive"): 8},
            gauges={"loop_lag_seconds": 0.5},
        )


def test_metrics_show_gauges_and_counters():
    metrics = Metrics(Source(), version="1", node_id="n1")
    metrics.observe_request("/work/item/{id}", "GET", 200, 0.004)
    metrics.forwarded()
    metrics.suspected()
    metrics.reappeared(was_dead=False)
    metrics.reappeared(was_dead=True)
    renewals = Done({"leases": [{"ok": True}, {"ok": False, "code": "stale_token"}]})
    refused = Done({"claimed": [], "tokens": [], "reasons": {"NoMatchingWorker": 7, "NotBefore": 1}})
    outcomes = (Rejected("stale_token", ""), Rejected("not_found", ""), renewals, refused, refused, Done({}))
    metrics.applied(applied("WORK_CLAIMED", "WORK_CLAIMED", "WORK_EXPIRED", "WORK_COMPLETED", outcomes=outcomes))
    text = metrics.render().decode()
    for line in (
        "ringraft_raft_is_leader 1.0",
        "ringraft_raft_term 7.0",
        "ringraft_raft_apply_lag_entries 2.0",
        'ringraft_jobs{state="PENDING"} 3.0',
        "ringraft_queue_oldest_age_seconds 1.5",
        'ringraft_members{state="alive"} 2.0',
        'ringraft_workers{state="alive"} 1.0',
        "ringraft_loop_lag_seconds 0.5",
        'ringraft_gpus{model="H100",state="alive"} 8.0',
        "ringraft_membership_suspicions_total 1.0",
        "ringraft_membership_false_suspicions_total 1.0",
        "ringraft_membership_flaps_total 1.0",
        "ringraft_leases_granted_total 2.0",
        "ringraft_leases_renewed_total 1.0",
        "ringraft_leases_expired_total 1.0",
        "ringraft_leases_fenced_total 2.0",
        'ringraft_jobs_finished_total{outcome="completed"} 1.0',
        'ringraft_claims_refused_total{reason="NoMatchingWorker"} 2.0',
        "ringraft_forwarded_requests_total 1.0",
        'ringraft_raft_proposals_failed_total{reason="not_leader"} 4.0',
        'ringraft_http_request_seconds_count{code="200",method="GET",route="/work/item/{id}"} 1.0',
    ):
        assert line in text.splitlines()
    assert "_created" not in text

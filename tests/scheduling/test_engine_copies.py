"""A training that hangs gets its copy although engines hold every slot."""

from ringraft.scheduling import hangs
from ringraft.state import commands as ops
from tests.scheduling.test_engines import Fleet


def test_the_copy_of_a_hung_training_takes_one_engines_slot():
    fleet = Fleet(3)
    fleet.add_run("a", items=1)
    fleet.run(3)
    assert fleet.holders() == {"a": 2, "training": 1}
    engines = {node: lease for node, lease in fleet.leases.items() if ".train" not in lease[0]}
    assert [fleet.ask(lease) for lease in engines.values()] == ["next", "next"]

    fleet.done(ops.Tick(), hangs.NEW_KIND_HUNG_MS_MIN)
    [node] = [node for node, lease in engines.items() if fleet.ask(lease) == "stop"]
    assert fleet.finish(engines.pop(node)) == "done"
    fleet.claim_on(node)
    assert [copy.work_type for copy in fleet.tables.copies.values()] == ["training"]
    assert [fleet.ask(lease) for lease in engines.values()] == ["next"]


def test_the_copy_of_a_hung_training_takes_the_slot_of_another_loops_engine():
    fleet = Fleet(2)
    fleet.add_run("a", items=1)
    fleet.add_run("b")
    fleet.run(3)
    assert fleet.holders() == {"b": 1, "training": 1}
    [engine] = [lease for lease in fleet.leases.values() if ".train" not in lease[0]]
    assert fleet.ask(engine) == "next"

    fleet.done(ops.Tick(), hangs.NEW_KIND_HUNG_MS_MIN)
    fleet.done(ops.Tick(), 1000)
    assert fleet.ask(engine) == "stop"


def test_a_first_training_gets_no_copy_because_only_another_workers_engine_has_been_timed():
    fleet = Fleet(2)
    fleet.add_run("a", items=1)
    assert fleet.finish(fleet.claim_on("w0"), 1, engine={"item": 2}) == "done"
    assert ".train" in fleet.claim_on("w1")[0]
    assert ".play" in fleet.claim_on("w0")[0] and not fleet.tables.copies

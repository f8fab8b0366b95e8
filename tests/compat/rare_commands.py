"""Commands that the releases' own tests apply only in other processes.

Copy this file into a release's ``tests/``, and name it to ``record_logs.py``.
"""

from ringraft.state import commands as ops
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION
from tests.state.support import Queue, new_item, row


def test_a_receiver_is_resealed_and_gets_a_notice_at_the_second_try():
    queue = Queue()
    queue.done(ops.SetReceiver("r", (b"old",), ("disk",)))
    queue.done(ops.ResealReceiver("r", (b"old",), (b"new",)))
    queue.done(ops.AddNotice("disk", "A disk is full", "Make room.", "cluster", ("disk:n1",)))
    tables = queue.machine.tables
    born, notice = tables.receivers["r"].born, max(tables.notices)
    queue.done(ops.RecordDelivery("r", born, error="refused " * 200), 1000)
    queue.done(ops.RecordDelivery("r", born, notice), 1000)
    assert (tables.receivers["r"].sealed, tables.receivers["r"].delivered) == ((b"new",), notice)


def test_the_models_from_before_an_upgrade_are_recalled():
    queue, models = Queue(), (b"1" * 32, b"2" * 32)
    queue.machine = StateMachine(strict=True, version=6)
    queue.done(ops.Begin("v1"))
    for model in models:
        queue.done(ops.PromoteModel("hex8_2p", model))
    queue.done(ops.FormVoters("f", (row("v1", COMMAND_VERSION),)))
    queue.done(ops.RecallModels("hex8_2p", models))
    assert queue.machine.tables.configs["hex8_2p"].recalled == models


def test_a_secret_is_resealed():
    queue = Queue()
    queue.done(ops.SetSecret("KEY", (b"old",)))
    queue.done(ops.ResealSecret("KEY", (b"old",), (b"new",)))
    assert queue.machine.tables.secrets["KEY"].sealed == (b"new",)


def test_a_store_folder_and_lengths_are_set():
    queue = Queue()
    queue.done(ops.SetStoreFolder(0, "a-b", "a-c", ("0f",), "a-b"))
    queue.done(ops.SetLengths((("selfplay", "nim_2p", 500),)))
    assert queue.machine.tables.store_folders[""].folder == "a-c"
    assert queue.machine.tables.lengths["selfplay", "nim_2p"].length == 500


def test_a_training_that_was_kept_for_one_worker_is_freed_after_an_upgrade():
    queue = Queue(version=12)
    queue.done(ops.RegisterNode("w1", 1, ("worker",), None, b"\x80", (), "0.8.0"))
    queue.done(ops.ImportGames("hex8_2p", "", b"1" * 32, items=((0, 1, 1, ((b"2" * 32, 1),)),)))
    for name in ("first", "second"):
        queue.done(ops.Add(new_item(name, work_type="training", class_key="hex8_2p", window=(0, 0, 5))))
        if name == "first":
            [item] = queue.claim("w1")
            queue.done(ops.Complete(name, item["lease"]["token"], b"\x80"))
    queue.done(ops.FormVoters("f", (row("v1", COMMAND_VERSION),)))
    queue.done(ops.FreeItem("second", "w1"))
    assert not queue.machine.tables.indexes.kept

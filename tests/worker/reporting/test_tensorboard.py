"""Event files from a real writer, read as an attempt's metrics."""

import json
import os
import random
import struct
import time

import pytest
from tensorboardX import SummaryWriter
from tensorboardX.proto import event_pb2, summary_pb2, tensor_pb2
from tensorboardX.record_writer import RecordWriter

from ringraft.worker.reporting import tensorboard
from ringraft.worker.reporting.event_format import checksum
from ringraft.worker.reporting.metrics import MetricsReader
from ringraft.worker.reporting.redaction import Redactor
from ringraft.worker.reporting.tensorboard import EventFiles

NAME = "events.out.tfevents.1.host"


def reader_of(directory, started_s=2.0):
    return MetricsReader(directory / "metrics", None, Redactor(["hunter22"]), EventFiles([directory], None, started_s))


def points(reader, is_last=True):
    if reader.has_new_data(is_last=is_last):
        reader.read(is_last=is_last)
    return [json.loads(point.text) for point in reader.sample.points]


def scalar(step, wall_s=10.0, **value):
    summary = summary_pb2.Summary(value=[{"tag": "loss", **(value or {"simple_value": step})}])
    return event_pb2.Event(wall_time=wall_s, step=step, summary=summary)


def write(path, events):
    writer = RecordWriter(str(path))
    for event in events:
        writer.write(event.SerializeToString())
    writer.close()
    return path.read_bytes()


def test_scalars_become_points_and_other_summaries_are_left_out(tmp_path):
    reader = reader_of(tmp_path, time.time())
    with SummaryWriter(tmp_path / "runs/one") as writer:
        writer.add_scalar("hp_metric", -1)
        for step, loss in enumerate([0.1, float("nan"), float("inf")]):
            writer.add_scalar("train/loss", loss, step)
            writer.add_text("note", "x" * 100_000, step)
            writer.add_histogram("weights", [1, 2, 3], step)
            writer.add_scalar("games", 16_777_215, step)
        writer.add_scalar("hunter22", 1, 2**40)
        writer.add_scalars("value", {"a": 1, "b": 2}, 7)
    *found, secret, a, b = points(reader)
    assert found == [
        {"step": step, "train/loss": loss, "games": 16_777_215} for step, loss in enumerate([0.1, "NaN", "Infinity"])
    ]
    assert secret["step"] == 2**40 and "hunter22" not in json.dumps(secret)
    assert ([a, b], reader.warnings) == ([{"step": 7, "value/a": 1}, {"step": 7, "value/b": 2}], [])


def test_tensors_of_one_number_are_scalars_and_a_second_directory_gets_a_prefix(tmp_path):
    tensors = [
        tensor_pb2.TensorProto(dtype=1, float_val=[0.5]),
        tensor_pb2.TensorProto(dtype=2, double_val=[0.123456789012]),
        tensor_pb2.TensorProto(dtype=1, tensor_content=struct.pack("<f", 2), tensor_shape={}),
        tensor_pb2.TensorProto(dtype=1, float_val=[1, 2], tensor_shape={"dim": [{"size": 2}]}),
        tensor_pb2.TensorProto(dtype=3, tensor_content=bytes(4)),
    ]
    for name, count in (("train", 5), ("validation", 1), ("loss_test", 1)):
        (tmp_path / name).mkdir()
        write(tmp_path / name / NAME, [scalar(-step, tensor=one) for step, one in enumerate(tensors[:count])])
    assert points(reader_of(tmp_path)) == [
        {"step": 0, "loss_test": 0.5},
        {"step": 0, "loss": 0.5},
        {"step": -1, "loss": 0.123456789012},
        {"step": -2, "loss": 2},
        {"step": 0, "validation/loss": 0.5},
    ]


def test_a_growing_file_gives_each_point_once_wherever_its_writes_end(tmp_path):
    data, rng, reader = write(tmp_path / NAME, map(scalar, range(50))), random.Random(0), reader_of(tmp_path)
    for size in sorted(rng.sample(range(len(data)), 60)):
        (tmp_path / NAME).write_bytes(data[:size])
        points(reader, is_last=False)
    (tmp_path / NAME).write_bytes(data)
    points(reader, is_last=False)
    assert points(reader, is_last=False) == [{"step": step, "loss": step} for step in range(50)]
    assert reader.warnings == []


def test_events_from_before_the_attempt_are_left_out(tmp_path):
    write(tmp_path / NAME, [scalar(step, wall_s=1 + step) for step in range(5000)])
    assert [point["step"] for point in points(reader_of(tmp_path, 4998.5))] == [4998, 4999]
    os.utime(tmp_path / NAME, (1, 1))
    assert points(reader_of(tmp_path, 4998.5)) == []


def test_a_name_that_the_metrics_file_has_is_not_repeated(tmp_path):
    write(tmp_path / NAME, [scalar(1), scalar(2, tag="lr", simple_value=1)])
    (tmp_path / "metrics").write_text('{"step": 1, "loss": 7}\n')
    assert points(reader_of(tmp_path)) == [{"step": 1, "loss": 7}, {"step": 2, "lr": 1}]


@pytest.mark.parametrize("seed", range(5))
def test_damage_costs_only_its_records_and_invents_no_value(tmp_path, seed):
    data, rng = bytearray(write(tmp_path / NAME, map(scalar, range(100)))), random.Random(seed)
    for _ in range(10):
        data[rng.randrange(len(data))] ^= rng.randrange(1, 256)
    (tmp_path / NAME).write_bytes(data)
    found = points(reader := reader_of(tmp_path))
    assert len(found) >= 90 and all(point == {"step": point["step"], "loss": point["step"]} for point in found)
    assert [f"{NAME} is damaged at byte" in warning for warning in reader.warnings] == [True]


def test_huge_and_hostile_files_end_without_harm(tmp_path):
    with open(tmp_path / f"{NAME}.zeros", "wb") as file:
        file.truncate(1 << 36)
    length = struct.pack("<Q", 1 << 62)
    (tmp_path / f"{NAME}.claim").write_bytes(length + checksum(length))
    (tmp_path / f"{NAME}.noise").write_bytes(random.Random(0).randbytes(1 << 20))
    os.mkfifo(tmp_path / f"{NAME}.fifo")
    (tmp_path / "loop").symlink_to(tmp_path)
    write(tmp_path / "outside", [scalar(9)])
    (tmp_path / f"{NAME}.link").symlink_to(tmp_path / "outside")
    write(tmp_path / NAME, [scalar(1)])
    assert points(reader_of(tmp_path)) == [{"step": 1, "loss": 1}]


def test_the_end_of_a_file_that_is_too_long_is_still_read(tmp_path, monkeypatch):
    monkeypatch.setattr(tensorboard, "LAST_READ_S", 0)
    monkeypatch.setattr(tensorboard, "WINDOW_BYTES", 1000)
    write(tmp_path / NAME, map(scalar, range(5000)))
    found = points(reader := reader_of(tmp_path))
    assert (found[0]["step"], found[-1]["step"]) == (0, 4999) and "is too long" in reader.warnings[0]


def test_many_tags_of_one_step_are_split_and_limited(tmp_path):
    write(tmp_path / NAME, [scalar(1, tag=f"{'é' * 20}{n}", simple_value=1 / 3) for n in range(1100)])
    found = points(reader := reader_of(tmp_path))
    assert len({name for point in found for name in point}) == 1 + tensorboard.TAGS_MAX
    assert ["at most 1000" in warning for warning in reader.warnings] == [True]


def test_lines_that_are_skipped_to_catch_up_get_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr("ringraft.worker.reporting.metrics.READ_BYTES", 100)
    monkeypatch.setattr("ringraft.worker.reporting.metrics.BACKLOG_BYTES_MAX", 100)
    (tmp_path / "metrics").write_text('{"loss": 1}\n' * 100)
    reader = reader_of(tmp_path)
    assert len(points(reader)) < 100
    [warning] = reader.warnings
    assert "are skipped" in warning

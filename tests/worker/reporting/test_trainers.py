"""What the Hugging Face Trainer prints and what Lightning's default logger writes, read as an attempt's metrics."""

import json

import pytest

from ringraft.worker.reporting.metrics import MetricsReader
from ringraft.worker.reporting.printed import PrintedMetrics
from ringraft.worker.reporting.redaction import Redactor
from ringraft.worker.reporting.tensorboard import EventFiles

PRINTED = (
    "\r 40%|████      | 40/100 [00:00<00:00, 114.85it/s]\r                                                 \r"
    "{'loss': '4.279', 'grad_norm': '4.468', 'learning_rate': '2.55e-05', 'epoch': '0.5'}\n"
    "\r  0%|          | 0/1 [00:00<?, ?it/s]\x1b[A\r                                                  \r\n"
    "\r                                     \r\x1b[A{'eval_loss': '7.389', 'eval_runtime': '0.0113', "
    "'eval_samples_per_second': '707.4', 'eval_steps_per_second': '88.43', 'epoch': '1'}\n"
).encode()
"""From Transformers 5.27.1."""


@pytest.fixture
def printed():
    return PrintedMetrics()


@pytest.fixture
def points(tmp_path, printed):
    reader = MetricsReader(tmp_path / "metrics", None, Redactor(), EventFiles([tmp_path], None, 2.0), printed=printed)

    def read():
        if reader.has_new_data(is_last=True):
            reader.read(is_last=True)
        return [json.loads(point.text) for point in reader.sample.points]

    return read


@pytest.mark.parametrize("chunk_bytes", [1, 50, len(PRINTED)])
def test_the_trainers_lines_are_points(printed, points, chunk_bytes):
    for start in range(0, len(PRINTED), chunk_bytes):
        printed.feed(PRINTED[start : start + chunk_bytes])
    training, evaluation = points()
    assert training == {"loss": 4.279, "grad_norm": 4.468, "learning_rate": 2.55e-05, "epoch": 0.5}
    assert (evaluation["eval_loss"], evaluation["epoch"]) == (7.389, 1)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("{'loss': 0.5, 'epoch': 2.0}", [{"loss": 0.5, "epoch": 2}]),
        ("{'loss': 'nan', 'note': 'text', 'epoch': '2'}", [{"loss": "NaN", "epoch": 2}]),
        ("{'lr': 0.1, 'epoch': 3}", []),
        ("{'loss': 'mse', 'epoch': 3}", []),
        ("{'weights': {'loss': 1}, 'epoch': 3}", []),
        ("loaded {'loss': 0.5, 'epoch': 2} from disk", []),
    ],
)
def test_only_a_flat_dict_with_an_epoch_and_a_loss_is_a_point(printed, points, line, expected):
    printed.feed(f"{line}\n".encode())
    assert points() == expected


def test_printed_lines_do_not_count_beside_other_metrics(printed, points, tmp_path):
    (tmp_path / "metrics").write_text('{"step": 50, "loss": 4.27912}\n')
    printed.feed(PRINTED)
    assert points() == [{"step": 50, "loss": 4.27912}]


def test_each_row_of_lightnings_log_is_one_point_although_a_new_column_rewrites_it(points, tmp_path):
    (log := tmp_path / "lightning_logs/version_0/metrics.csv").parent.mkdir(parents=True)
    first = {"epoch": 0, "step": 49, "train_loss": 0.5819579362869263}
    log.write_bytes(b"epoch,step,train_loss\r\n0,49,0.5819579362869263\r\n2,299,9.1")
    assert points() == [first]
    log.write_bytes(b"epoch,step,train_loss,val_loss\r\n")
    assert points() == [first]
    with log.open("ab") as file:
        file.write(b"0,49,0.5819579362869263,\r\n2,299,9.169913391815498e-05,\r\n2,299,,0.5\r\n")
    later = [{"epoch": 2, "step": 299, "train_loss": 9.169913391815498e-05}, {"epoch": 2, "step": 299, "val_loss": 0.5}]
    assert points() == [first, *later]

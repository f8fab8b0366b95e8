"""The copy of a large input is reused, unless it is in use or a program has changed it."""

import pytest

from ringraft.worker.files.input_copies import InputCopies


class Attempts:
    def __init__(self, directory):
        self.directory, self.running = directory, set()
        self.copies = InputCopies(directory / "copies", self.running.__contains__)

    def needs_new_copy(self, token, sha256="a"):
        made, target = [], self.directory / str(token)
        self.running.add(token)
        self.copies.place(token, sha256, target, lambda path: made.append(path.write_text(sha256)))
        assert target.read_text() == sha256
        return bool(made)


@pytest.fixture
def attempts(tmp_path):
    return Attempts(tmp_path)


def test_a_copy_serves_one_program_at_a_time(attempts):
    assert attempts.needs_new_copy(1) and attempts.needs_new_copy(2)
    attempts.running.remove(1)
    assert attempts.needs_new_copy(3, "b") and not attempts.needs_new_copy(4) and attempts.needs_new_copy(5)


@pytest.mark.parametrize("change", [lambda path: path.write_text("b"), lambda path: path.chmod(0)])
def test_a_changed_copy_is_not_reused(attempts, tmp_path, change):
    attempts.needs_new_copy(1)
    change(tmp_path / "1")
    attempts.running.remove(1)
    assert attempts.needs_new_copy(2)


def test_only_copies_that_stay_unused_are_deleted(attempts, tmp_path):
    attempts.needs_new_copy(1)
    attempts.needs_new_copy(2)
    attempts.running.remove(2)
    for left in (2, 1, 1):
        attempts.copies.delete_idle()
        assert len(list((tmp_path / "copies").iterdir())) == left

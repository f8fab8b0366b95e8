"""The demo's verification of games and models, from the files on disk and the items' histories."""

import hashlib

import pytest

from ringraft.cli.demo.verify import Audit, FileAudit, audit, audit_models

COMPLETED = {"outcome": "completed"}


class Played:
    """A node's files with four completed items of ten games."""

    def __init__(self, root):
        self.root, self.items, self.dataset, self.paths = root, [], [], []
        for seed in range(4):
            content = f"[{seed}, 0]\n".encode() * 10
            sha256 = hashlib.sha256(content).hexdigest()
            self.paths.append(root / "n1/files" / sha256[:2] / sha256)
            self.paths[-1].parent.mkdir(parents=True, exist_ok=True)
            self.paths[-1].write_bytes(content)
            self.items.append({"work_id": f"i{seed}", "config": {"seed": seed}, "history": [COMPLETED]})
            self.dataset.append({"work_id": f"i{seed}", "files": [{"sha256": sha256}]})

    def counts(self):
        found = audit(self.root, 40, self.items, self.dataset)
        assert not found.is_correct
        return found.played, found.lost, found.twice, found.strangers


@pytest.fixture
def played(tmp_path):
    return Played(tmp_path)


def test_audit_passes_when_every_game_counts_once_also_after_an_expired_attempt(played):
    played.items[0]["history"].insert(0, {"outcome": "expired"})
    found = audit(played.root, 40, played.items, played.dataset)
    assert found == Audit(asked=40, played=40, lost=0, twice=0, strangers=0, files=4) and found.is_correct


def test_a_removed_or_changed_file_counts_as_lost_games(played):
    played.paths[0].unlink()
    played.paths[1].write_bytes(b"[9, 0]\n" * 10)
    assert played.counts() == (20, 20, 0, 0)


def test_a_completed_item_that_the_dataset_lacks_counts_as_lost_games(played):
    played.dataset.pop()
    assert played.counts() == (30, 10, 0, 0)


def test_an_item_that_the_dataset_lists_twice_counts_twice(played):
    played.dataset.append(played.dataset[0])
    assert played.counts() == (40, 0, 10, 0)


def test_an_item_completed_twice_counts_twice(played):
    played.items[0]["history"].append(COMPLETED)
    assert played.counts() == (40, 0, 10, 0)


def test_two_items_with_the_same_seed_count_twice(played):
    played.items[1]["config"]["seed"] = 0
    assert played.counts() == (30, 10, 10, 0)


def test_games_of_no_completed_item_are_reported(played):
    played.items[0]["history"] = [{"outcome": "failed"}]
    assert played.counts() == (30, 10, 0, 10)


def test_a_model_is_lost_without_its_file_and_counts_twice_if_its_training_did(played):
    trainings = [
        {"state": "COMPLETED", "result": {"model": path.name}, "history": [COMPLETED]} for path in played.paths
    ]
    assert audit_models(played.root, trainings) == FileAudit(made=4, lost=0, twice=0)
    played.paths[0].unlink()
    trainings[1]["history"].append(COMPLETED)
    assert audit_models(played.root, trainings) == FileAudit(made=4, lost=1, twice=1)

"""Which of a job's folders go beyond the limit on its files, and which are named as large."""

import random

import pytest

from ringraft.worker.files.folders import cut_folders, find_large


@pytest.mark.parametrize(
    ("own_files", "names", "top_files"),
    [
        ({"": 1, "samples/": 99}, [], 1),
        ({"": 1, "samples/": 100, "checkpoints/": 3}, ["samples/"], 1),
        ({"run/": 1, "run/train/": 80, "run/test/": 70}, ["run/train/"], 0),
        ({"data/a/": 101, "data/b/": 101, "model/": 2}, ["data/"], 0),
        ({"samples/": 200, "samples/best/": 2}, ["samples/*"], 0),
        ({"": 150, "checkpoints/": 3}, [], 97),
    ],
)
def test_the_folders_with_the_most_files_go(own_files, names, top_files):
    cuts = cut_folders(own_files, 100)
    assert (sorted(set(cuts.names.values())), cuts.top_files) == (names, top_files)


def test_a_model_stays_above_many_folders_that_have_fewer_files_than_its_own():
    cuts = cut_folders({"run/": 5, **{f"run/{number}/": 2 for number in range(100)}}, 100)
    assert "run/" not in cuts.names and len(cuts.names) == 53


@pytest.mark.parametrize("seed", range(20))
def test_what_stays_is_within_the_limit(seed):
    rng = random.Random(seed)
    folders = {"".join(f"{rng.randrange(3)}/" for _ in range(rng.randrange(4))) for _ in range(20)}
    own_files = {folder: rng.randrange(1, 80) for folder in sorted(folders)}
    cuts = cut_folders(own_files, 100)
    staying = sum(count for folder, count in own_files.items() if folder and folder not in cuts.names)
    assert 100 - 80 < staying + cuts.top_files <= 100


def test_a_large_folder_is_named_without_the_model_beside_it():
    files = [(f"run/data/{number % 4}/{number}", 10) for number in range(4000)]
    files += [("run/model.pt", 1 << 30), ("model.pt", 1 << 30), ("logs/a", 10), ("shards/a", 50 << 20)]
    assert find_large(files) == [("shards/", 1, 50 << 20), ("run/data/", 4000, 40_000)]

"""The sizes that docs/operations/sizing.md gives for ratings."""

import re

from bench import ratings


def test_ratings_keep_under_3_kb_a_model_and_400_bytes_a_result(capsys, monkeypatch):
    monkeypatch.setattr(ratings.gc, "set_threshold", lambda *_: None)
    ratings.main(["--experiments", "1", "--models", "500", "--items", "4", "--sizes"])
    sizes = re.findall(r"([\d,]+) bytes a (result|model)", capsys.readouterr().out)
    found = {unit: int(size.replace(",", "")) for size, unit in sizes}
    assert found["model"] < 3000 and found["result"] < 400

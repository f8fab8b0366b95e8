"""The packed set of files' names."""

from ringraft.data import file_set
from ringraft.data.file_set import FileSet


def test_it_has_each_name_once_and_none_that_only_spans_two_others(monkeypatch):
    monkeypatch.setattr(file_set, "SHARDS", 1)
    first, second, between = "a" * 64, "b" * 64, "a" * 32 + "b" * 32
    names = FileSet(["cc", first, second, first])
    assert (list(names), len(names), between in names) == ([first, second], 2, False)
    names.update([between])
    assert names == {first, second, between}

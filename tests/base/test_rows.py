"""Reading CSV and JSON Lines files as spreadsheets and people save them, and the errors for invalid files."""

import bz2
import lzma

import pytest

from ringraft.base.rows import RowsError, as_argument, read_rows

CLEAN = 'name,lr\nsmall,0.1\n"é, ""b""",1e-3\n'
ROWS = [{"name": "small", "lr": "0.1"}, {"name": 'é, "b"', "lr": "1e-3"}]
SEMICOLONS = 'name;lr\r\nsmall;0.1\r\n"é, ""b""";1e-3\r\n'
LINES = '{"name": "small", "lr": 0.1}\n{"name": "é, \\"b\\"", "lr": 1e-3}\n'


def read(tmp_path, content, name="rows", **options):
    (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    table = read_rows(tmp_path / name, **options)
    return [{key: as_argument(value) for key, value in row.items()} for row in table.rows], table


@pytest.mark.parametrize(
    "content",
    [
        CLEAN,
        CLEAN.rstrip(),
        CLEAN.replace("\n", "\r"),
        CLEAN + "\x1a",
        "\ufeff" + SEMICOLONS,
        "sep=;\r\n" + SEMICOLONS,
        SEMICOLONS.replace(";", "\t"),
        ";\r\n" + SEMICOLONS.replace("0.1\r\n", "0.1\r\n;\r\n\r\n"),
        SEMICOLONS.replace("\r\n", ";;\r\n"),
        "# a note\n" + CLEAN,
        "# " + CLEAN,
        '"name","lr"\n"small","0.1"\n"é, ""b""","1e-3"\n',
        'lr, name\n0.1, small\n1e-3, "é, ""b"""\n',
        ',name,lr\n0,small,0.1\n1,"é, ""b""",1e-3\n',
        CLEAN.replace("0.1\n", "0.1\n\ufeffname,lr\n"),
        LINES,
        "\ufeff" + LINES.replace("\n", "\r\n\r\n"),
        "[\n" + LINES.replace("}\n{", "},\n{") + "]",
    ],
)
def test_a_saved_file_gives_the_rows_of_the_clean_one(tmp_path, content):
    rows, table = read(tmp_path, content)
    assert (rows, table.warnings) == (ROWS, [])


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        ("My sweep\n\n" + CLEAN, "header is in line 3"),
        ("My sweep;\r\n" + SEMICOLONS, "header is in line 2"),
    ],
)
def test_a_guessed_header_causes_a_warning(tmp_path, content, warning):
    rows, table = read(tmp_path, content)
    assert rows == ROWS and warning in table.warnings[0]


@pytest.mark.parametrize(
    ("content", "warning"), [("a,b\ns,MB\n1,2\n3,4\n", "line 2 has no numbers"), ("a,b\nx,1\ny,2\nTotal,3\n", "totals")]
)
def test_a_row_of_units_or_totals_causes_a_warning(tmp_path, content, warning):
    assert warning in read(tmp_path, content)[1].warnings[0]


@pytest.mark.parametrize("cell", [" a ", "a;b|c\td", "#1", "two\nlines", "{out}", "=1+1", "0,5", "-"])
def test_a_cell_is_kept_whatever_is_in_it(tmp_path, cell):
    assert read(tmp_path, f'x,y\n"{cell}",1\n')[0] == [{"x": cell, "y": "1"}]
    assert read(tmp_path, f'x\n"{cell}"\nz\n')[0] == [{"x": cell}, {"x": "z"}]


def test_a_decimal_comma_needs_the_commas_option(tmp_path):
    content = "lr;note\n0,5;a,b\n2;c\n"
    with pytest.raises(RowsError, match=r"line 2 has '0,5' in the column 'lr'.*--commas decimal"):
        read(tmp_path, content)
    assert read(tmp_path, content, commas="decimal")[0][0] == {"lr": "0.5", "note": "a,b"}
    assert read(tmp_path, content, commas="text")[0][0] == {"lr": "0,5", "note": "a,b"}


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("", "has no rows"),
        ("a,b\n", "needs a header and a row"),
        ("0.1,2\n0.2,3\n", "add a header line"),
        ("a,a\n1,2\n", "'a' twice"),
        ("a,b\n1,2\n3\n", "line 3 has only 1 column"),
        ("a,b\n1,2,3\n", "line 2 has 3 col"),
        ("lr\n0,5\n", "contains commas in quotes"),
        ("a,b;c\n1,2;3\n", "by commas or by semicolons"),
        ('a,b\n"1,2\n3,4\n', "line 2 is not valid CSV"),
        ("a,,c\n1,2,3\n", "column 2, which has no name"),
        ("Model,Training,,\nname,lr,seed,note\na,1,2,x\n", "column 3, which has no name in line 1; the header must"),
        ("```csv\na,b\n1,2\n```\n", "marks code in Markdown"),
        ("```\nlr\n0.1\n```\n", "marks code in Markdown"),
        ('```json\n{"a": 1}\n```\n', "marks code in Markdown"),
        (b"PK\x03\x04", "save it as CSV"),
        ("a,b\n1,\0\n", "NUL"),
        ("a\né\n".encode() + b"\xe9\n", "is not UTF-8 in line 3"),
        (SEMICOLONS.encode("cp1252"), "is not UTF-8 in line 3; save it as UTF-8"),
        (CLEAN.encode("utf-16"), "is UTF-16 or not text; save it as UTF-8"),
        ('{"a": 1}\n{"a": \n', "line 2 is not JSON"),
        ('{"a": 1}\n[2]\n', "line 2 is "),
        ('{"a": NaN}', "NaN is not a valid JSON value"),
        ('{"a": 1, "a": 2}', "'a' appears twice"),
        ('{"a": ' + "[" * 100_000, "nested too deeply"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_an_ambiguous_or_broken_file_is_refused_with_the_cause(tmp_path, content, cause):
    with pytest.raises(RowsError, match=cause):
        read(tmp_path, content)


@pytest.mark.parametrize("top", ["a,b\n", "a, b\n", "# a,b\n", "sep=,\na,b\n", "Results,\na,b\n"])
def test_joined_files_are_read_whole_or_refused(tmp_path, monkeypatch, top):
    monkeypatch.setattr("ringraft.base.rows.ROWS_MAX", 200)
    part = top + "1,2\n3,4\n"
    assert read(tmp_path, part * 100)[0] == [{"a": "1", "b": "2"}, {"a": "3", "b": "4"}] * 100
    with pytest.raises(RowsError, match="more than 200 rows"):
        read(tmp_path, part * 100 + "5,6\n")


def test_a_header_in_another_spelling_is_ignored_with_a_warning(tmp_path):
    rows, table = read(tmp_path, CLEAN.replace("0.1\n", "0.1\nName,LR\n"))
    assert rows == ROWS and "line 3 is ignored" in table.warnings[0]
    assert read(tmp_path, "a\nA\n")[0] == [{"a": "A"}]


def test_joined_files_with_their_columns_in_different_orders_are_refused(tmp_path):
    with pytest.raises(RowsError, match=r"line 3 is a header .* another order"):
        read(tmp_path, "a,b\n1,2\nb,a\n2,1\n")


@pytest.mark.parametrize(
    ("content", "kind"),
    [(bz2.compress(b"a,b"), "bzip2"), (lzma.compress(b"a,b"), "xz"), (b"7z\xbc\xaf\x27\x1c\0\4", "7z")],
)
def test_a_compressed_file_is_named_as_such(tmp_path, content, kind):
    with pytest.raises(RowsError, match=f"is (compressed with|a) {kind}"):
        read(tmp_path, content)

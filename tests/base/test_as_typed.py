"""How a user's file becomes text."""

import pytest

from ringraft.base.as_typed import NotTextError, decode_text

TEXT = "name\nMüller\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf_8_is_read_with_or_without_a_byte_order_mark(encoding):
    assert decode_text(TEXT.encode(encoding)) == TEXT


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (TEXT.encode("cp1252"), "is not UTF-8 in line 2"),
        (b"\xef\xbb\xbfa\n\xfc", "is not UTF-8 in line 2"),
        (TEXT.encode("utf-16"), "has NUL bytes, so it is UTF-16 or not text"),
        ("name".encode("utf-16-le"), "has NUL bytes, so it is UTF-16 or not text"),
    ],
)
def test_another_encoding_is_refused_with_the_cause(data, cause):
    with pytest.raises(NotTextError, match=f"^{cause}; save it as UTF-8$"):
        decode_text(data)

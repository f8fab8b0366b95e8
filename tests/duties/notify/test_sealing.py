"""The encryption of receivers' URLs."""

from ringraft.duties.notify.sealing import Address, Seal

ADDRESS = Address("json://ada:hunter2@host/path", "json://host/…")


def test_a_url_is_readable_through_every_step_of_a_rotation_and_by_no_other_secret():
    sealed = Seal([None]).close(ADDRESS)
    for secrets in (["old"], ["old", "new"], ["new"]):
        seal = Seal(secrets)
        assert seal.open(sealed) == ADDRESS and not seal.is_current(sealed)
        sealed = seal.close(ADDRESS)
        assert seal.is_current(sealed) and Seal(secrets[::-1]).is_current(sealed)
        assert b"hunter2" not in b"".join(sealed)
    assert [Seal([secret]).open(sealed) for secret in ("old", None)] == [None, None]
    assert Seal(["new"]).open((b"", sealed[0][:-1])) is None

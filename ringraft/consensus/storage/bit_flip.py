"""Telling a bit that has turned from a write that a crash has torn, in the records that nothing testifies for.

The newest batch of a journal may have been synced and acknowledged, and after a power cut it stays the newest for as
long as the machine is off. Cut as a torn end, its entries must come from another voter, if there is one.
A crash loses whole sectors; a checksum that is one bit away from fitting shows that all of the record was written.
"""

from __future__ import annotations

SECTOR_BYTES = 512
"""The least that a disk writes or loses at once."""
POLYNOMIAL = 0xEDB88320
"""Of CRC-32, lowest power first."""


def has_one_bit_turned(data: bytes, offset: int, syndrome: int) -> bool:
    """Of ``data`` at ``offset`` of its file; ``syndrome`` is its CRC-32 exclusive-or the one that it should have.

    Arbitrary bytes pass with a chance of their number of bits in 2**32.
    """
    sectors = range(-offset % SECTOR_BYTES, len(data), SECTOR_BYTES)
    if any(not any(data[start : start + SECTOR_BYTES]) for start in sectors):
        return False  # It reads as never written.
    if syndrome.bit_count() == 1:
        return True  # In the checksum itself.
    # A CRC is linear: what one bit does to it depends only on how far that is from the end.
    of_bit = 1
    for _ in range(8 * len(data)):
        of_bit = (of_bit >> 1) ^ (POLYNOMIAL if of_bit & 1 else 0)
        if of_bit == syndrome:
            return True
    return False

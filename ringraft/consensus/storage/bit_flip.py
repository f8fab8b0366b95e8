"""Telling a bit that has turned from a write that a crash has torn, in the records that nothing testifies for.

The newest batch of a journal may have been synced and acknowledged, and after a power cut it stays the newest for as
long as the machine is off. Cut as a torn end, its entries must come from another voter, if there is one.
A crash loses whole sectors; a checksum that is one bit away from fitting shows that all of the record was written.
"""

from __future__ import annotations

SECTOR_BYTES = 512
"""The smallest unit that a disk writes or loses."""
POLYNOMIAL = 0xEDB88320
"""The CRC-32 polynomial, lowest power first."""


def has_one_bit_turned(data: bytes, offset: int, syndrome: int) -> bool:
    """Whether a single flipped bit explains a checksum mismatch of ``data``, which lies at ``offset`` of its file.

    ``syndrome`` is the XOR of the actual and the expected CRC-32. A crash loses whole sectors, so a mismatch of one bit
    shows that the record was written completely and may have been acknowledged. Random bytes pass with a probability of
    their length in bits divided by 2**32.
    """
    sectors = range(-offset % SECTOR_BYTES, len(data), SECTOR_BYTES)
    if any(not any(data[start : start + SECTOR_BYTES]) for start in sectors):
        return False  # An all-zero sector looks like one that was never written.
    if syndrome.bit_count() == 1:
        return True  # The flipped bit is in the checksum itself.
    # A CRC is linear, so the effect of one bit depends only on its distance from the end.
    of_bit = 1
    for _ in range(8 * len(data)):
        of_bit = (of_bit >> 1) ^ (POLYNOMIAL if of_bit & 1 else 0)
        if of_bit == syndrome:
            return True
    return False

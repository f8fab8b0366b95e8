"""The fixed bounds that the API's requests share with the state machine or the client. This module imports nothing."""

EVERY_MIN_MS = 1_000
"""A schedule's shortest interval."""
SPAN_MAX_MS = 366 * 86_400_000
"""A schedule's longest interval, and its longest catch-up window."""

VOTERS_MAX = 15
"""The most voters and learners. More would slow commits without a useful gain in availability."""
AUDIT_DETAIL_CHARS_MAX = 512
BAN_REASON_CHARS_MAX = 200
PIN_NOTE_CHARS_MAX = 200
BATCH_FILES_MAX = 256
"""The most small files in one request."""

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
AVOIDED_NODES_MAX = 16
GANG_SIZE_MAX = 256
"""The most workers in a gang. Each takes a token in the entry that grants the item."""
HELD_ITEMS_MAX = 256
"""The most items that a claim names as still running on its node."""
WAITING_CHARS_MAX = 500
"""The longest reason why a worker cannot go on with an item."""
MODELS_CHARS_MAX = 256
CHECKPOINT_FILES_MAX = 256
COUNT_MAX = 1 << 40
"""The most games, rows or bytes of one item or file."""
WINDOW_FILES_MAX = 100_000
STATE_FILES_MAX = 256
UNITS_MAX = 1 << 40
"""The largest target. Sums of such values cannot overflow."""
SHARE_MAX = 1000
WINDOW_MAX = 256
"""The largest window in items. Before version 7, also the most files in a window."""
WEIGHT_DEFAULT = 10
"""The default weight of a work type and of a variant. A class's weight is the product of the two."""
EVERYBODY = "*"
"""As a submitter: each submitter without a value of its own."""
WEIGHT_MAX = 100
"""The largest weight of a type or variant. The smallest is 1, so shares differ by a factor of 10,000 at most."""
WEIGHTS_MAX = 1024
"""The most weights that differ from the default."""
NODE_LIMIT_MAX = 4096
"""The largest limit for one node and type. A limit of 0 keeps the type off the node."""
RESULT_GAMES_MAX = 1_000_000_000
"""Maximum games in one result, so that sums of millions of results fit in 64 bits."""
RESULT_KEY_CHARS_MAX = 96
RESULT_POINTS_MAX = 1e9
SIGNATURE_CHARS = 12

IMPORT_FILES_MAX = 1000
"""The most files, and the most items, in one command of an import."""
IMPORT_MODELS_MAX = 100
"""The most models in one request of an import. Numbering them takes a few milliseconds."""
IMPORT_GENERATION_MAX = 100_000_000
"""The highest imported generation. The run can go on from it, within the nine digits of ``RUN@N``."""
ORIGIN_CHARS_MAX = 256
OPPONENT_CHARS_MAX = 80
EXCLUSION_NOTE_CHARS_MAX = 200
OUTPUTS_MAX = 256
"""The most groups and items whose files one request deletes."""

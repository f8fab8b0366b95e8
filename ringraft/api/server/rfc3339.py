"""The parser of timestamps is ``ringraft.base.rfc3339``."""

from ringraft.base.rfc3339 import wall_ms as wall_ms

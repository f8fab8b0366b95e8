"""Local clusters: ``ringraft dev`` and ``ringraft demo``."""

"""The implementation of ``ringraft.config``: setting types, parsing, derived values and validation."""

"""The write-ahead log (WAL) and a voter's other persistent state."""

"""The stored form of entries, records and snapshots."""

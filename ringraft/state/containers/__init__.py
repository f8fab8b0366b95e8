"""Data structures for millions of records."""

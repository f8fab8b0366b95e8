"""Fuzzing of the parsers for network messages and files."""

"""Benchmarks of ringraft. README.md says which one answers which question."""

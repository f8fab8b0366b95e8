"""Benchmarks of ringraft. CONTRIBUTING.md lists the commands."""

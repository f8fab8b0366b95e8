"""Fault injection, simulation and fuzzing for ringraft, and the checkers that verify each run."""

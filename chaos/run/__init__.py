"""Runs workloads and faults against a cluster of real processes, and checks the result."""

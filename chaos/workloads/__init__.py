"""The client workloads that run during faults and record their operations."""

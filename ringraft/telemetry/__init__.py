"""Metrics, traces, the process log and the history of metrics."""

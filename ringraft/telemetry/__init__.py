"""Metrics, traces, the process log and the history of metrics.

``ringraft.client`` imports ``trace``, so that module and this one import nothing else from ringraft.
"""

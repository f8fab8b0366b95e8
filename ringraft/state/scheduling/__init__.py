"""Scheduling: which item goes to which node, and why an item waits."""

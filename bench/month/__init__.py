"""Whole months of a loop on virtual time: how often ringraft disturbs a healthy one, and what it catches."""

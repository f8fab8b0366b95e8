"""Simulates a week of a GPU cluster to compare schedulers."""

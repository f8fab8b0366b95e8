"""Starts, limits and stops programs."""

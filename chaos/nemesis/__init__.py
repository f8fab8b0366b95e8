"""Faults for real nodes. Each fault can start, heal, and report whether it had an effect."""

"""A voter's copy of the state machine, and everything that observes it."""

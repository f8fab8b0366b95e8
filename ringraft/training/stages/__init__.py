"""The stages of a game as work items: their executors, the defaults of their configs, and their results."""

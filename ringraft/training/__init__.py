"""Game training: the built-in executors, the planners (loop, gauntlet, tournament, CMA-ES) and ratings.

There is no coordinator process, because a crash would lose its state. Each step of a multi-step job is a work item of
type ``plan``; see ``steps``. Models and optimiser states are plain arrays and JSON, never pickles, which could run
arbitrary code on every node. NumPy and PyTorch train the same arrays, so either can resume the other's checkpoint.
"""

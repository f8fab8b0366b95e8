"""Game training: the built-in executors, the planners (loop, gauntlet, tournament, CMA-ES) and ratings.

There is no coordinator process, because its memory would be lost with it. A plan is a work item; see ``steps``. Models
and optimiser states are plain arrays and JSON, never pickles, which would run their author's code on every node. NumPy
and PyTorch train the same arrays, so either can resume the other's checkpoint.
"""

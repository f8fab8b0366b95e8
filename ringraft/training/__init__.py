"""Game training: the planners (loop, gauntlet, tournament, CMA-ES), ratings, and the built-in games.

There is no coordinator process, because a crash would lose its state. Each step of a multi-step job is a work item of
type ``plan``; see ``planners.steps``. Models and optimiser states are plain arrays and JSON, never pickles, which
could run arbitrary code on every node.
"""

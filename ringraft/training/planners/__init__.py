"""The planners: pure functions that run loops, gauntlets, tournaments and CMA-ES as steps of work items."""

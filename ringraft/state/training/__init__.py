"""Training, built on the queue: games, datasets, models, campaigns, loops and their cost.

``answers`` is where the queue calls in. ``decide/`` has the commands and the hooks, and the other modules read.
"""

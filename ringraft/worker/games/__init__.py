"""Runs the commands of a game.yaml, for an item or for ``ringraft game check``, and reads their results."""

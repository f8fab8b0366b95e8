"""The deciders of training's commands, and its hooks on the queue."""

"""Resolves the games, runs and models that a request names, and checks it against them. It has no routes."""

"""Resolves the games, runs and models that a request names, and checks the request against them.

These modules read only the state. They raise ``RequestError``, which the API turns into its answer.
"""

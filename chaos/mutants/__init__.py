"""Mutation testing: planted bugs that the simulator must find for its passing runs to mean anything."""

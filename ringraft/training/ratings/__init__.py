"""Ratings and match statistics, as pure functions of game results."""

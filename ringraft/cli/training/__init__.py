"""Commands for games, models, ratings and training plans."""

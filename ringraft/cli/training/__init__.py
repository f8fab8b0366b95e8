"""Commands for games, models, ratings and plans."""

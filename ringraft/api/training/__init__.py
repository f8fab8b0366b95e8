"""Routes for games, models, ratings and plans."""

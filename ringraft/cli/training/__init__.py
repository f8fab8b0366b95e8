"""Commands for games, models, ratings, gauntlets, tournaments, CMA-ES runs and training loops."""

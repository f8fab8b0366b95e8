"""Users' own games: the file game.yaml, and running the commands that it names."""

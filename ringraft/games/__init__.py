"""What a game is: its game.yaml, its description, and the settings of its loops. ``worker.games`` runs it."""

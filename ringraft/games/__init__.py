"""Support for users' own games: parses game.yaml and runs the commands that it names."""

"""The built-in games: an example of a game's stages, on OpenSpiel and a small network."""

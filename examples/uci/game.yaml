# Matches only: enough for gauntlets, tournaments and ratings. The engines are described in engines.json.
name: uci_chess
players: 2
setup: [sh, setup.sh]

params:
  nodes: 2000  # for each move; unlike a time limit, this does not depend on the machine

match:
  command: [sh, python.sh, match.py, "{candidate}", "{opponent}", --games, "{num_games}", --seed, "{seed}",
            --first-game, "{first_game}", --nodes, "{params.nodes}", --pgn, "{out}/games.pgn"]

# The first agent has the fixed rating that the other ratings are relative to.
agents: [stockfish-skill0, stockfish-skill20]

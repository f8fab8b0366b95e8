# Matches only: enough for gauntlets, tournaments, tunings and ratings.
# An agent is an installed engine of engines.json, or a build of Stockfish's source.
name: uci_chess
players: 2
setup: [sh, setup.sh]

params:
  nodes: 2000  # for each move; unlike a clock, this does not depend on the machine
  clock: ""    # in place of nodes: seconds for the game and for each move, such as 10+0.1

build:
  command: [sh, "{game}/build.sh"]
  bench: [sh, bench.sh, "{build}"]
  reference_speed: 1000000  # nodes a second; a machine of half that speed gets twice the clock

match:
  command: [sh, python.sh, match.py, "{candidate}", "{opponent}", --games, "{num_games}", --seed, "{seed}",
            --first-game, "{first_game}", --options, "{candidate_options}", "{opponent_options}",
            --nodes, "{params.nodes}", --clock, "{params.clock}", --clock-scale, "{clock_scale}",
            --pgn, "{out}/games.pgn"]

# The first agent has the fixed rating that the other ratings are relative to.
agents: [stockfish-skill0, stockfish-skill20]

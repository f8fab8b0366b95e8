# Matches only: enough for gauntlets, tournaments, tunings and ratings.
# An agent is an installed engine of engines.json, or a build of Stockfish or of an engine with OpenBench's conventions.
name: uci_chess
players: 2
setup: [sh, setup.sh]

params:
  clock: ""  # seconds for the game and for each move, such as 10+0.1
  nodes: ""  # for each move, which does not depend on the machine; 2000 if there is no clock either
  book: ""   # an .epd or .pgn file in books/, or in a .zip there; else twelve lines with random moves
  resign: movecount=3 score=400             # adjudication as in OpenBench; "" turns it off
  draw: movenumber=40 movecount=8 score=10

build:
  command: [sh, "{game}/build.sh"]
  bench: [python3, bench.py, "{build}/built-engine"]
  bench_line: true          # a commit's "Bench: 4711" is the signature of its build
  reference_speed: 1000000  # nodes a second; a machine of half that speed gets twice the clock

match:
  command: [sh, python.sh, match.py, "{candidate}", "{opponent}", --names, "{candidate_name}", "{opponent_name}",
            --options, "{candidate_options}", "{opponent_options}",
            --games, "{num_games}", --first-game, "{first_game}", --seed, "{seed}",
            --clock, "{params.clock}", --clock-scale, "{clock_scale}", --nodes, "{params.nodes}",
            --book, "{params.book}", --resign, "{params.resign}", --draw, "{params.draw}", --pgn, "{out}/games.pgn"]
  requirements: {cpus: 1}

# The first agent has the fixed rating that the other ratings are relative to.
agents: [stockfish-skill0, stockfish-skill20]

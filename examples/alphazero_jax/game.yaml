# Tic-tac-toe, which trains in a minute on two CPU cores. real.yaml has Othello, for a GPU.
name: tictactoe
players: 2
setup: [sh, setup.sh]
setup_files: [setup.sh]
params: {game: tic_tac_toe, moves: 9, simulations: 4, channels: 8, blocks: 0, batch: 256, steps: 200}

# All games of an item are one batch.
loop: {generations: 8, num_games: 4096, games_per_item: 4096, window_games: 8192, judge_games: 400}

# The three stages have the same warm command, so one process serves them all, and JAX compiles each function once.
selfplay:
  command: [sh, python.sh, stages.py]
  warm: true
  optional_gpu: {count: 1}
train:
  command: [sh, python.sh, stages.py]
  warm: true
  optional_gpu: {count: 1}
  state: true
match:
  command: [sh, python.sh, stages.py]
  warm: true
  optional_gpu: {count: 1}
  parallel_games: 4096

agents: [random]

# Othello with a residual network of 6 blocks, for a GPU. Copy this file over game.yaml.
name: othello
players: 2
setup: [sh, setup.sh]
setup_files: [setup.sh]
params: {game: othello, moves: 72, simulations: 32, channels: 128, blocks: 6, batch: 4096, steps: 100}

# All games of an item are one batch.
loop: {generations: 100, num_games: 4096, games_per_item: 4096, window_games: 8192, judge_games: 400}

# The three stages have the same warm command, so one process serves them all, and JAX compiles each function once.
selfplay:
  command: [sh, python.sh, stages.py]
  warm: true
  requirements: {gpu: {count: 1}}
train:
  command: [sh, python.sh, stages.py]
  warm: true
  requirements: {gpu: {count: 1}}
  state: true
match:
  command: [sh, python.sh, stages.py]
  warm: true
  requirements: {gpu: {count: 1}}
  parallel_games: 4096

agents: [random]

# Tic-tac-toe, which trains in a minute on two CPU cores. real.yaml has Othello, for a GPU.
name: tictactoe_jax
players: 2
setup: [sh, setup.sh]
setup_files: [setup.sh]
python: [sh, python.sh]
params: {game: tic_tac_toe, moves: 9, simulations: 4, channels: 8, blocks: 0, batch: 256, steps: 200}

# All games of an item are one batch.
loop: {generations: 8, num_games: 4096, games_per_item: 4096, window_games: 8192, judge_games: 400}

# The functions are in one module, so one process serves them all, and JAX compiles once.
selfplay:
  function: stages:selfplay
  optional_gpu: {count: 1}
train:
  function: stages:train
  optional_gpu: {count: 1}
match:
  function: stages:match
  optional_gpu: {count: 1}
  parallel_games: 4096

agents: [random]

name: discs
players: [2, 3, 4]
setup: [sh, setup.sh]
setup_files: [setup.sh]
env: {OMP_NUM_THREADS: "1"}  # the matrices are too small for threads

# Each board with each number of players is a variant, such as discs.hex7_3p.
boards:
  hex7: {shape: hex, size: 7}
  square6: {shape: square, size: 6}

params:
  epochs: 2
  hidden: 32  # sizes a new network; a trained model keeps its size

# An item plays all its games in one batch. 120 games give each seat the same number, for 2, 3 and 4 players.
loop:
  num_games: 600
  games_per_item: 120
  window_games: 2400
  judge_games: 120
  final_games: 240

selfplay:
  command: sh python.sh selfplay.py --shape {params.shape} --size {params.size} --players {num_players} --seed {seed}
    --model={model} --games {num_games} --out {out}
  data: games.npz

train:
  command: sh python.sh train.py --shape {params.shape} --size {params.size} --players {num_players} --seed {seed}
    --model={model} --epochs {params.epochs} --hidden {params.hidden} --out {out}/model.npz {files}

match:
  command: sh python.sh match.py --shape {params.shape} --size {params.size} --players {num_players} --seed {seed}
    --games {num_games} --first-game {first_game} --out {out} {candidate} {opponent}

agents: [random, greedy]

name: katago
players: 2
gate: false   # every model that can play becomes the best
setup: [bash, setup.sh]
env:
  TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD: "1"   # without it, newer PyTorch refuses KataGo's checkpoints
  # KATAGO: /opt/katago/bin/katago        # an engine that the workers have, such as a GPU build
  # KATAGO_SOURCE: /opt/KataGo            # a copy of KataGo's repository that the workers have

# Sized for one CPU core. size and network are fixed by the first training: change them under a new name=.
params:
  size: 5
  network: b2c16
  visits: 16           # for each move of self-play
  match_visits: 64     # more than the board has moves; with fewer, a young network just passes
  threads: 1           # games at once in one item
  epoch: 1024          # samples; train waits until the window has this many rows
  samples_per_row: 8   # how often each new row is trained on, on average
  batch: 64
  lr_scale: 150

selfplay:
  command: [bash, selfplay.sh, "{model}", "{num_games}", "{seed}", "{out}",
            "{params.size}", "{params.visits}", "{params.threads}"]
  data: "**/*.npz"   # logs and SGFs stay artifacts
  requirements: {cpus: 1}

train:
  command: [bash, train.sh, "{state}", "{files_dir}", "{total_rows}", "{out}", "{params.size}", "{params.network}",
            "{params.epoch}", "{params.samples_per_row}", "{params.batch}", "{params.lr_scale}"]
  requirements: {cpus: 1}

match:
  command: [bash, match.sh, "{candidate}", "{opponent}", "{num_games}", "{seed}", "{out}",
            "{params.size}", "{params.match_visits}", "{params.threads}"]
  requirements: {cpus: 1}

agents: [random]

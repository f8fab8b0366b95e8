name: katago
players: 2
gate: false   # every model that can play becomes the best
setup: [bash, setup.sh]
setup_files: [setup.sh]
env:
  TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD: "1"   # without it, newer PyTorch refuses KataGo's checkpoints
  # KATAGO: /opt/katago/bin/katago        # an engine that the workers have, in place of a download
  # KATAGO_SOURCE: /opt/KataGo            # a copy of KataGo's repository that the workers have

# Sized for one CPU core; real.yaml is for GPUs.
# size and network are fixed by the first training: change them in a new run.
# With games_from=, a larger network learns from the games of a running loop.
params:
  size: 7
  network: b2c16
  visits: 24           # for each move of self-play
  match_visits: 16     # few, so that a match compares the networks more than the search
  threads: 0           # games at once; 0 is one on a CPU, and up to 256 on a GPU
  samples_per_row: 4   # how often each new row is trained on, on average
  samples_max: 200000  # of one training
  epoch_samples: 30000 # between two checkpoints, at most
  batch: 128
  lr_scale: 40         # makes up for KataGo's warm-up, which lasts six million samples
  soft_policy: 2       # the weight of that loss

# Defaults for the fields of "ringraft loop start".
loop:
  endless: true
  num_games: 400
  games_per_item: 100
  window_games: 1200
  lead_games: 800
  on_collapse: pause  # rollback goes back to the strongest model, with its settings and code
  on_plateau: warn    # pause stops the loop when its models gain little

selfplay:
  command: [bash, selfplay.sh, "{models_dir}", "{seed}", "{out}", "{params.size}", "{params.visits}", "{params.threads}"]
  files: [settings.sh, announce.py, report.py, viewer.py]   # a change to other scripts restarts no engine
  continuous: true
  data: "**/*.npz"   # of the SGFs, announce.py keeps only a sample
  requirements: {cpus: 1}

train:
  command: [bash, train.sh, "{state}", "{files_dir}", "{total_rows}", "{out}", "{metrics}", "{params.size}",
            "{params.network}", "{params.samples_per_row}", "{params.batch}", "{params.lr_scale}",
            "{params.samples_max}", "{params.epoch_samples}", "{params.soft_policy}"]
  files: [report.py]
  requirements: {cpus: 1}

match:
  command: [bash, match.sh, "{candidate}", "{opponent}", "{num_games}", "{seed}", "{out}",
            "{params.size}", "{params.match_visits}", "{params.threads}"]
  files: [settings.sh, viewer.py]
  requirements: {cpus: 1}

agents: [random]

# The run for about 20 GPUs. To use it, copy it over game.yaml. pool.yaml rents the GPUs.
name: katago19
players: 2
gate: false   # every model that can play becomes the best
setup: [bash, setup.sh]
setup_files: [setup.sh]
env:
  TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD: "1"   # without it, newer PyTorch refuses KataGo's checkpoints
  # KATAGO: /opt/katago/bin/katago        # an engine that the workers have, in place of a download
  # KATAGO_SOURCE: /opt/KataGo            # a copy of KataGo's repository that the workers have

# size and network are fixed by the first training: change them in a new run.
params:
  size: 19
  network: b18c384nbt
  visits: 600             # for the moves of self-play that are trained on
  match_visits: 150
  threads: 0              # games at once; 0 is up to 256 on a GPU. Keep parallel_games equal to it
  samples_per_row: 4      # this and samples_max are those of KataGo's guide to self-play training
  samples_max: 5000000    # of one training
  epoch_samples: 500000   # between two checkpoints, at most
  batch: 256
  lr_scale: 1
  soft_policy: 8          # the weight of that loss; KataGo's default

# Defaults for the fields of "ringraft loop start".
loop:
  endless: true
  num_games: 20000     # at 60 rows a game, about samples_max
  window_games: 250000 # at most; train.sh takes the newest of them by KataGo's formula, which grows with the run
  lead_games: 200000   # self-play waits for a trainer that is down, before games would leave the window unused
  on_collapse: pause  # rollback goes back to the strongest model, with its settings and code
  on_plateau: warn    # pause stops the loop when its models gain little

selfplay:
  command: [bash, selfplay.sh, "{models_dir}", "{seed}", "{out}",
            "{params.size}", "{params.visits}", "{params.threads}", full]
  files: [settings.sh, announce.py, report.py, viewer.py]   # a change to other scripts restarts no engine
  continuous: true
  data: "**/*.npz"   # of the SGFs, announce.py keeps only a sample
  parallel_games: 256
  requirements: {cpus: 4, gpu: {count: 1}}

train:
  command: [bash, train.sh, "{state}", "{files_dir}", "{total_rows}", "{out}", "{metrics}", "{params.size}",
            "{params.network}", "{params.samples_per_row}", "{params.batch}", "{params.lr_scale}",
            "{params.samples_max}", "{params.epoch_samples}", "{params.soft_policy}"]
  files: [report.py]
  requirements: {cpus: 4, gpu: {count: 1}}   # the shuffle runs a process on each CPU
  timeout_s: 86400   # without a limit, the first training would seem hung after an hour

match:
  command: [bash, match.sh, "{candidate}", "{opponent}", "{num_games}", "{seed}", "{out}",
            "{params.size}", "{params.match_visits}", "{params.threads}"]
  files: [settings.sh, viewer.py]
  requirements: {cpus: 4, gpu: {count: 1}}

agents: [random]

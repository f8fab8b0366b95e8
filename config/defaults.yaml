# Every setting of ringraft with its default: the one place where defaults are written.
# The unit is the last part of a name: _ms milliseconds, _s seconds, _bytes_max bytes; without one it is a count.
# Order of precedence: command line, RINGRAFT_SECTION__KEY in the environment, the P2P_* and RINGRIFT_* names,
# files, this file. "cluster-wide" settings count when the log is new; later the log's value wins.

node:
  node_id: null            # unique name of this node, at most 48 characters; null means the host name
  roles: []                # voter, worker or both; empty: voter if listed in cluster.voters or alone, else worker
  bind: 127.0.0.1:8770     # host:port for REST, peers and the log; loopback so that nothing is open by accident
  port: null               # replaces the port of node.bind; for those who only want to say a port
  advertise: null          # host:port that others use to reach this node; null: its voter entry, else where it listens
  advertise_also: []       # further host:port of this node, such as one of a tailnet; others use whichever answers
  data_dir: data/p2p       # everything durable lives below; one process at a time may hold it
  priority: 0              # 0 to 1000; who is asked first to lead when a choice exists
  log_level: INFO          # DEBUG shows every decision, WARNING only what needs a look
  log_dir: null            # directory for p2p_orchestrator.log; null logs to stderr, where a supervisor collects it
  work_poll_interval_s: 5  # how often a worker asks when its long poll was cut; the long poll itself waits for work

cluster:
  cluster_id: null         # checked between nodes when set; null: made at first start and kept in the data directory
  voters: {}               # id: host:port of each node that votes; empty: this node alone is the cluster
  join: []                 # host:port of nodes a worker asks; empty: the voters
  nodes: {}                # what is known of the machines: host, port (SSH), provider, gpu, cpus, memory_gb, labels

auth:
  secret: null             # the cluster secret, better given by file; without one only loopback binds are allowed
  secret_file: null        # file that holds the cluster secret; mode 600
  token_file: null         # file with this worker's own credential; without one it uses the cluster secret
  insecure_transport: false # without certificates, speak to other machines all the same: whoever is on the way reads along
  approved_bundles_dir: null # without a secret, only bundles with a file of their SHA-256 in here are added and run; ringraft dev sets it

tls:                       # with these three files all that goes over the port is encrypted; another one in place is read by itself
  cert_file: null          # this node's certificate, made by: ringraft tls cert
  key_file: null           # the private key that belongs to it; mode 600
  ca_file: null            # the cluster's certificate authority; only nodes that it signed are believed

raft:
  heartbeat_ms: 75         # how often a leader is heard; the base of both times below
  election_min_ms: 300     # shortest silence before a voter stands for election; unsaid, 4 heartbeats, so that losing two is harmless
  election_max_ms: 500     # longest; unsaid, 6 2/3 heartbeats: the spread keeps two voters from standing at once
  snapshot_entries: 20000  # log entries between snapshots, fewer if they make 64 MiB; more while the image is large beside them
  entry_bytes_max: 8388608 # 8 MiB; largest log entry, so that one entry is sent within a heartbeat or two
  entry_commands_max: 4096 # commands that may travel in one entry; also the most grants in one
  segment_bytes: 67108864  # 64 MiB; size of a journal file, the unit in which an old log is dropped
  formation_wait_ms: 3000  # how long a majority of new voters waits for the rest before it founds the cluster without it

consensus:
  mode: raft               # who leads: raft: the log's own leader; bully: the highest priority, by leases; hybrid: raft, steered to it. cluster-wide
  lease_s: 10              # bully: how long a voter's grant lasts; a cut-off holder stops long before, by the log
  renew_s: 2               # bully: how often the holder asks for longer; four may get lost
  election_timeout_s: null # bully: how long a candidate may take, and a holder to come to lead the log; null: twice raft.election_max_ms
  settle_s: 5              # bully, hybrid: how long a higher priority has caught up before it takes over from who leads
  drift_max: 0.01          # bully: the largest error of a clock's rate; quartz keeps 0.0001, a busy virtual machine less

membership:
  mode: http               # who is alive: heartbeats over the REST port, no other port needed. cluster-wide
  profile: lan             # lan, wan or seed; the others start from the longer times at the end of this file
  heartbeat_s: 1           # how often nodes greet each other; the base of all times here, SWIM's too: it probes twice as often
  peer_timeout_s: 5        # silence after which a node counts as dead; unsaid, 5 heartbeats; it ends no lease
  startup_grace_s: 10      # no one is declared dead this soon after a start; unsaid, 10 heartbeats; peers need time to dial
  swim_bind: null          # host:port for SWIM, UDP and TCP; null: the REST port + 1000. for the modes swim and hybrid
  swim_advertise: null     # host:port under which others reach it; null: where it listens, with the host of node.advertise
  trace: false             # log every membership message at DEBUG

gossip:
  interval_s: 30           # how often load is told and views are compared; doubled from 10 nodes on. news goes out at once
  fanout: 3                # peers told in a round; with 3, four rounds reach 200 nodes
  message_bytes_max: 1048576 # 1 MiB; the rest of a longer one follows in the next
  trace: false             # log every gossip message at DEBUG

queue:
  items_max: 2000000       # work items held at once, final ones too; bounds memory and snapshots. cluster-wide
  retention_s: 3600        # how long a final item stays in the log's state; the archive keeps it after that. cluster-wide
  payload_bytes_max: 65536 # 64 KiB; config, result and progress each; larger data belongs in files. cluster-wide
  batch_items_max: 1000    # items in one add_batch or complete_batch. cluster-wide
  claim_items_max: 100     # items one claim may take. cluster-wide
  depends_on_max: 64       # dependencies of one item. cluster-wide
  dependents_max: 10000    # items that may wait for one item. cluster-wide
  excluded_nodes_max: 16   # nodes an item may refuse. cluster-wide
  group_items_max: 10000   # live items in one group, so that cancelling it stays one step. cluster-wide
  shapes_max: 4096         # distinct requirement shapes pending; a claim looks at each. cluster-wide
  classes_max: 4096        # distinct (type, config) classes with live items. cluster-wide
  nodes_max: 4096          # nodes that may be registered. cluster-wide
  node_leases_max: 4096    # leases one node may hold. cluster-wide
  keys_max: 2500000        # idempotency keys remembered; above items_max, so that keys never run out before items. cluster-wide
  key_grace_s: 120         # a claim's key lives at least this long from its grant. cluster-wide
  history_max: 16          # grants remembered with an item. cluster-wide
  error_chars_max: 4096    # longest error text kept. cluster-wide
  backoff_base_s: 1        # wait before the first retry; doubles with each attempt, with jitter. cluster-wide
  backoff_cap_s: 300       # longest wait before a retry. cluster-wide
  quarantine_failures: 5   # fast failures in a row, on quarantine_nodes, that put a config into quarantine. cluster-wide
  quarantine_nodes: 3      # fewer could be the nodes' own fault. cluster-wide
  quarantine_fast_s: 60    # a failure this soon after its start is a fast one: it is the config's, hardly the game's. cluster-wide
  preempt_margin: 0        # work with a checkpoint makes room for what has a priority higher by this; 0: never. cluster-wide
  timers_per_entry: 1024   # due timers one log entry handles, 20 ms of them; the rest wait for the next. cluster-wide

campaign:
  campaigns_max: 1000      # standing targets kept, ended ones too; each is looked at by a claim. cluster-wide
  item_s: 600              # how long one item of a campaign should take its node; short beside what a death costs. cluster-wide
  first_units: 10          # units of the first item of a node whose pace is not known yet. cluster-wide
  units_max: 100000        # units of one item, however fast the node is. cluster-wide
  failures_max: 20         # failed items in a row after which a campaign pauses, so that a broken one takes no fleet. cluster-wide
  training_games_min: 2000 # new games of a config before its next training by rule. cluster-wide
  training_cooldown_s: 600 # from one training of a rule to the next. cluster-wide
  training_window: 64      # newest self-play items whose files a training gets. cluster-wide
  schedules_max: 1000      # schedules kept. cluster-wide
  populate_s: 60           # how often the leader looks at mix, depth, factors and stop rules
  pending_high: 500        # waiting items of the cluster's own that a worker could run, from which on campaigns only feed idle nodes
  pending_low: 200         # waiting items at which they take their turns again; below pending_high, so that it does not flicker
  mix_selfplay: 0.6        # share of the grants while there are campaigns; of the types that have work
  mix_training: 0.3        # the same of trainings
  mix_tournament: 0.1      # the same of tournaments

scaling:                   # the leader's: give each voter the same
  command: null            # [program, argument…] that is called with "add COUNT GPU" or "remove NODE…"; null: only the metric
  dry_run: false           # log what would be done and do nothing
  every_s: 60              # how often it is computed how many workers are wanted
  wait_s: 900              # how long an item may wait before more workers are wanted
  target_rates: {}         # TYPE/CONFIG: units an hour that its campaigns are to keep, such as selfplay/hex8_2p: 20000
  workers_min: 0           # fewer are never left
  workers_max: 50          # more are never asked for, so that no mistake costs more than that
  step_max: 3              # workers added or drained at once
  cooldown_s: 600          # from one such step to the next; longer than a new machine takes until it claims
  idle_s: 900              # how long a worker was wanted by nobody before it is drained
  label: rented            # only workers with this name among worker.capabilities.labels are removed

lease:
  default_s: 30            # lease of a claim that names none; three renewals fit with room for a failover. cluster-wide
  min_s: 5                 # shortest lease; shorter ones end during an election. cluster-wide
  max_s: 3600              # longest lease; a lost worker blocks its items no longer. cluster-wide
  locks_max: 10000         # named locks held at once. cluster-wide
  lock_min_s: 0.1          # shortest ttl_s of a lock; a few commits, so that it can be renewed at all. cluster-wide
  lock_max_s: 86400        # longest ttl_s of a lock; a lost holder blocks others no longer. cluster-wide

stream:
  window: 1024             # requests in flight on one /work/stream; beyond it 429 window_full

http:
  request_timeout_s: 5     # how long a request waits for a leader and a commit when it does not say
  request_timeout_max_s: 30 # the most a request may ask for
  body_bytes_max: 1048576  # 1 MiB; largest request body
  batch_body_bytes_max: 8388608 # 8 MiB; largest body of add_batch and complete_batch
  json_depth_max: 32       # nesting of a body; deeper ones are attacks or accidents
  waiters_max: 10000       # long polls parked at one node; each holds a connection
  header_timeout_s: 5      # how long a request's head may take to arrive; longer is a broken or a hostile client
  body_timeout_s: 10       # how long a body may take; a slower one holds a place that others need
  idle_timeout_s: 30       # a connection without a request is closed after this; longer than clients keep theirs
  requests_per_s: 1000     # of one token at one node, twice as many at once; the roles admin and peer have no limit
  connections_max: 12000   # connections at once; above waiters_max, so that requests get in beside parked ones
  connections_per_address_max: 6000 # of one address; half, so that one machine cannot take all places
  connections_reserve: 128 # further ones, for the other voters, heartbeats and health only

worker:
  slots: null              # items run at once; null: the CPUs of this machine or container, less one when it has more than two
  lease_s: 30              # lease a worker asks for; renewed at a third of it
  orphan_s: 3600           # how long a worker that cannot ask runs on, in the hope that the cluster comes back
  drain_s: 10              # how long running items may finish after SIGTERM, before they are released
  disk_free_min_gb: 1      # with less room for its data directory it claims nothing, as beyond the three below; null: whatever it is
  memory_percent_max: 95   # of the machine's or container's memory that may be in use
  gpu_celsius_max: 92      # heat of the hottest GPU; they slow themselves down a little above 80
  gpu_errors_max: 0        # memory errors that a GPU could not correct since its driver was loaded; it computes wrongly
  user: null               # whom programs of work run as, where the worker is root (programs of its own user can read its credentials); null: as the worker
  groups: auto             # a control group for each item, with the three limits below, ended as a whole: auto: if it can be had; required: else no start; never
  item_memory_gb: null     # what one item may use; null: nine tenths of the memory there is
  item_processes_max: 2048 # processes and threads of one item
  item_cpus: null          # processor time of one item, as CPUs; null: whatever is free
  pass_environment: []     # names of the worker's variables that programs get too, such as https_proxy or HF_HOME
  work_types: null         # types this worker takes; null: all it has an executor for
  capabilities: {}         # cpus, memory_gb and labels replace what was detected; gpus are checked against the driver, and no more are offered
  all_gpus: false          # offer every card of the models in capabilities.gpus; true where the host list has gpu without gpu_count
  isolate_gpus: false      # true: no item sees a GPU unless it asks for one; false: those of declared executors see all
  executors: {}            # work_type: {command: [program, argument…]} or {entry_point: "module:function"}, arguments, inputs, collect
  allow_code: false        # run bundles: code that admins and developers upload, as the user of programs; needs a cluster secret
  setup_timeout_s: 3600    # longest run of a bundle's setup command; enough to install PyTorch over a slow link
  bundle_cache_gb: 20      # bundles with what their setup made; beyond it the least recently used idle ones are removed

events:
  ring_size: 10000         # newest events kept in memory for /events; who is further behind is told so

data:
  copies: 3                # nodes that hold a file: tried before its item is completed, and made up for when a node is lost
  file_bytes_max: 17179869184 # 16 GiB; largest file, larger sets are many files
  free_bytes_min: 536870912 # 512 MiB; left free on the disk, so that data never fills it up under the log
  spare_bytes: 2147483648  # 2 GiB beyond that; a node with less is sent no copies and gives away those that enough others have
  retention_s: 2592000     # 30 days; then a file goes unless an item, a pin or the newest models of its config keep it
  sync_s: 30               # how often a node tells the leader what lies there, and the leader looks which copies lack
  link_bytes_per_s: 10485760 # 10 MiB/s; what copies made up for may use between two nodes, so that work has the rest
  wait_s: 300              # how long an item waits for a file that nobody can give; a node that restarts is back by then

relay:
  mode: auto               # a node without a log keeps a connection to a voter: auto: if no voter reaches it; always; never
  connections_max: 256     # connections that one voter holds for others; a few hundred KiB each under load
  streams_max: 32          # requests at once over one connection; each has up to 256 KiB on its way
  look_s: 60               # how often a node that is reached straight asks whether it still is
  ping_s: 10               # a connection that is silent for this long is pinged; less than any NAT forgets it in
  idle_s: 75               # a relayed request in which nothing moves for this long ends; longer than a long poll waits
  request_s: 600           # a relayed request may take no longer; larger files are fetched in ranges
  networks: []             # private networks (10.0.0.0/8) of members that a voter without a private address may ask

tracing:
  export: null             # send spans to an OpenTelemetry collector, by OTLP over HTTP (the extra otel); null: if an endpoint is named
  endpoint: null           # the collector, http://host:4318; null: as OTEL_EXPORTER_OTLP_ENDPOINT says. OTEL_* have the rest, such as samplers

# What membership.profile changes. wan: three or four times the lan times, for round trips up to 250 ms.
# seed: 15 s, 60 s and 120 s, for clusters that come from there and expect them.
profiles:
  seed:
    membership:
      heartbeat_s: 15
      peer_timeout_s: 60
      startup_grace_s: 120
  wan:
    raft:
      heartbeat_ms: 300
      election_min_ms: 1200
      election_max_ms: 2000
    membership:
      heartbeat_s: 3
      peer_timeout_s: 15
      startup_grace_s: 30

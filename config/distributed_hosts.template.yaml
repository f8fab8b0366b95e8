# Copy to config/distributed_hosts.yaml and put your machines in. It is read when no --config is given.
# Voters keep the log and elect the leader: take an odd number of stable machines, three or five.
# "port" is a machine's SSH port; without it, ~/.ssh/config or 22 applies. Its node listens on 8770 (or its api_port).
# Providers of containers (RunPod, Vast) forward another public port to it: expose TCP port 8770 there, and put the
# number that they show into public_port. A voter must be reachable; a worker that is not connects through a voter.

# Voter nodes (stable, for quorum)
voters:
  - nebius-backbone-1
  - runpod-h100
  - runpod-a100-1

# All cluster nodes
nodes:
  nebius-backbone-1:
    host: 198.51.100.10
    port: 22
    provider: nebius
    cpus: 16
    memory_gb: 64

  runpod-h100:
    host: 198.51.100.171
    port: 30178          # the provider forwards this to port 22
    public_port: 30180   # and this to port 8770
    provider: runpod
    gpu: H100                # every H100 that the driver lists; gpu_count: N offers no more than N
    gpu_vram_gb: 80

  runpod-a100-1:
    host: 198.51.100.172
    port: 30179
    public_port: 30181
    provider: runpod
    gpu: A100
    gpu_vram_gb: 80
    api_port: 8770

  vast-5090-1:
    host: example.vast.ai
    port: 22
    provider: vast
    gpu: RTX_5090
    labels: {region: eu}

# Voters only vote. Where there is no other machine to work, have them do both:
# node: {roles: [voter, worker]}
# Any setting of config/defaults.yaml may stand here too. Nodes that others reach need the cluster secret:
# node: {bind: "0.0.0.0:8770"}
# auth: {secret_file: /etc/ringraft/secret}

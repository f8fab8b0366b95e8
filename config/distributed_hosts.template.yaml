# Copy this file to config/distributed_hosts.yaml and list your machines. That file is read when no --config is given.
# Voters store the Raft log and elect the leader. Choose three or five stable machines.
# "port" is a machine's SSH port; without it, ~/.ssh/config or 22 applies. Its node listens on 8770 (or its api_port).
# Container providers (RunPod, Vast) forward a different public port to that one. Expose TCP port 8770 there, and set
# public_port to the port that the provider shows. Voters must be reachable. An unreachable worker is relayed by a voter.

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
    # settings: {worker: {allow_code: true}}   # settings of this machine alone

# By default voters run no work items, except those with a GPU that bin/p2p_orchestrator.py starts.
# If you have no other machines, give them both roles:
# node: {roles: [voter, worker]}
# For pools: the file on this machine with a provider's API key. A deployment copies it to the voters.
# scaling: {credentials: {vast: vast.key}}
# Any setting ("ringraft manual defaults.yaml") may go here too, for all machines. A node that you start by hand needs:
# node: {bind: "0.0.0.0:8770"}
# auth: {secret_file: /etc/ringraft/secret}

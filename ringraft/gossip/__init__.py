"""Gossip of soft state between nodes: load, addresses, file locations, models and speeds.

No leadership, vote, fencing or lease decision depends on gossip. Gossip messages have no fields for those, because they
would be a second authority without a quorum. Any holder of the cluster secret can publish in another node's name, until
that node publishes again. A worker's token does not allow this.
"""

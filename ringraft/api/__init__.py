"""The HTTP API. ``app`` assembles the route table, ``server`` serves it, and the other packages define routes.

Any node accepts any request. A follower forwards a write to the leader once, under a node signature. A node without a
log (a worker) forwards almost every request to a voter, with the caller's own credential. One port carries the API,
node-to-node requests and the Raft transport, so a node needs one address and one firewall rule.
"""

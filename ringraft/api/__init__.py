"""The HTTP API. ``app`` assembles the route table, ``server`` serves it, and the other packages define routes.

``games`` is below ``server``, because the review of reports and the permissions also need to look up a game.

Any node accepts any request. A follower signs a write and forwards it to the leader, which does not forward it again. A
node without a Raft log (a worker) forwards almost every request to a voter, with the caller's own credential. One port
carries the API, node-to-node requests and the Raft transport, so a node needs one address and one firewall rule.
"""

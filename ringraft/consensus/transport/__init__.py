"""Authenticated WebSocket connections between voters.

Peers upgrade a connection to the REST port, so each node needs only one address and one firewall rule. Snapshots share
the connection with the log. A second connection would have to be authenticated, monitored and replaced separately, and
messages could be reordered between the two.
"""

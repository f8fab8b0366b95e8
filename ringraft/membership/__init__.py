"""Membership and failure detection. The result is advisory: no leadership, vote or lease depends on it.

Every mode sends HTTP heartbeats, which carry the load, the leader's address and the node's SWIM address. Only one
failure detector at a time decides a node's status. If either of two detectors could declare a node dead, their false
positives would add up.
"""

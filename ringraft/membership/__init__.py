"""Membership and failure detection. The result is advisory: no leadership, vote or lease depends on it.

Every mode sends HTTP heartbeats, which carry load, the leader's address and SWIM's address. One failure detector at a
time decides a node's status. Declaring a node dead when either of two detectors does would add up their false alarms.
"""

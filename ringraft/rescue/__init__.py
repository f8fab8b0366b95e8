"""The backup format, and offline operations on a stopped node's data directory.

A backup is a snapshot at one log index. A file copy of a running node would mix different instants, and would let two
nodes vote under one identity. There is no flag that forces a leader, because that would split the log if the majority
was only unreachable. ``recover`` and ``restore`` instead start a new *generation* of the cluster, which ignores the
nodes and entries of the old one (``generation.py``).
"""

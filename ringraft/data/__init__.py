"""The content store: files named by their SHA-256, and their replication between nodes.

Files are named by content because two nodes may hold different data under one path. A hash can be verified, so a file
may be fetched from any node, and a list of hashes is a training set that cannot change.

The locations of copies are not in the Raft log, since they change with every file on every node. Each node reports its
inventory to the leader (``announcer``). The leader keeps the reports in memory for its epoch (``catalog``) and answers
with the files to fetch or delete (``plan``). The log holds only what must be retained: items, pins and the newest
models. The leader reads these behind a barrier before it orders a deletion, so a deposed leader deletes nothing.

Copies on workers are not trusted to last, because a rented machine can disappear. Two copies are placed on voters that
have room. An item needs one copy on a voter to complete and does not wait for all, or one full or silent node would
block every item; the leader's plan adds the missing copies later.
"""

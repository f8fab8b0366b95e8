"""The content store: files named by their SHA-256, and their replication between nodes.

Files are named by content because two nodes may hold different data under one path. A hash can be verified, so a file
may be fetched from any node, and a list of hashes is a training set that cannot change.

The locations of copies are not in the Raft log, since they change with every file on every node. Each node reports its
inventory to the leader (``announcer``). The leader keeps the reports in memory until it steps down (``catalog``) and
answers with the files to fetch or delete (``plan``). The log holds only the references that keep a file alive: items,
pins, windows and models. The leader confirms its leadership with a read barrier before it orders a deletion, so a
deposed leader deletes nothing.

A file is fully replicated when ``data.copies`` nodes hold it, three by default. At least two of them must be voters,
because a rented worker can disappear. Before an item completes, its worker uploads each file to one voter, which copies
it to the others (``transfer``). It settles for fewer copies if voters are missing, full or unresponsive, since one such
node would otherwise block every item, but never for none. The leader orders the missing copies later.
"""

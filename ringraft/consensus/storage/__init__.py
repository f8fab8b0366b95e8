"""A voter's persistent state: the write-ahead log (WAL), snapshot files, term and vote, and voter status.

File names and log actions call the WAL the *journal*, as PySyncObj does. The order of writes lets each file be checked
against the others at startup: the vote is durable before entries of its term, and the log before a snapshot of it.
"""

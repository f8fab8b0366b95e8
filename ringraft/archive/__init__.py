"""The SQLite archive of finished work items and game results.

The archive is derived from the Raft log and holds no live work. A database for the queue would be a second source of
truth and a single point of failure.
"""

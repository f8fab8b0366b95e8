"""Copies what lives beside the log between voters: the archive, the audit log, game results, output and files.

Every voter runs these, and asks the others through ``peers.Ask``. The routes that answer are in ``api``.
"""

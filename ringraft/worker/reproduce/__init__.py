"""``ringraft work reproduce``: runs an item again on the user's machine, and only reads from the cluster.

``inputs.py`` finds what an attempt got, and ``downloads.py`` fetches it. ``run.py`` stages it with the worker's own
code and runs the item as ``game check`` does, so the command line is the worker's.
``games/scripts.py`` writes that down for both.
"""

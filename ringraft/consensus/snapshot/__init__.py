"""Creating, sending and installing snapshots. The file format is in ``storage/snapshot_store.py``.

A fork would copy a process with threads and double its memory. Encoding in one piece would block the event loop for 20
s at a million items. So snapshots are encoded, restored and freed in time slices, and written in a thread.
"""

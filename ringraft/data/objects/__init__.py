"""The object store: with ``data.store``, an S3 bucket holds the durable copy of each file, and disks are caches.

Only voters have the credentials. Others read through presigned URLs, and upload to a temporary key, which the leader
copies to the file's key inside the store (``writer``). No URL that leaves a voter can write a file's key, so using one
again changes no stored file. Nothing depends on conditional writes, which stores implement differently.

Each cluster writes and deletes only in its own folder under the prefix (``layout``). A restored or recovered cluster
gets a new folder, and reads those of its relatives. What the store holds is not in the Raft log: the leader lists it
(``index``), and ``duties/store_upkeep.py`` writes the backups and deletes expired files.
"""

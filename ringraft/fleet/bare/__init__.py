"""The program that the line for a bare machine downloads: it installs the cluster's release and supervises a worker.

It uses only the standard library. Its directory holds ``releases/ID`` (one virtual environment each, complete once it
has ``release.json``) and a data directory for each worker. Machines may share it, as Slurm's nodes share a home.
"""

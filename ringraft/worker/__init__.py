"""The worker: claims items, runs each in a child process, and reports the results.

``runtime`` holds the claim and renewal loops, ``run`` takes one attempt from claim to report, ``process`` starts its
program, and ``spool`` and ``reports`` deliver the result. The worker reaches the cluster only through the HTTP API.

An item is completed only after its artifacts are replicated, because a rented machine may vanish with the only copy.
Until then the lease is renewed and the result waits in the attempt's directory.

This file imports nothing, because executor processes import the package and must start quickly.
"""

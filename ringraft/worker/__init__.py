"""The worker: claims items, runs each in a child process, and reports the results.

``runtime`` builds the worker. ``leases`` claims items and renews their leases, and ``attempt`` takes each from claim to
report. An attempt uses ``bundles`` for uploaded code, ``files`` for inputs and artifacts, ``process`` for its program,
``machine`` for GPUs, and ``reporting`` for its result and output. ``executors`` says which program runs a type of work,
and ``plan`` how an item can name its own, as ``games`` does. The worker reaches the cluster only through the API.

An item is completed only after its artifacts are replicated, because a rented machine may vanish with the only copy.
Until then the lease is renewed and the result waits in the attempt's directory.

This file imports nothing, because executor processes import the package and must start quickly.
"""

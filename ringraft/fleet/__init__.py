"""Deploys and updates a cluster's machines over SSH.

The operator's machine plans each step, and a small program (``onhost``) carries it out on each host. It is driven by
JSON and not by shell scripts, so nothing needs quoting, every step can be repeated, and it can be tested without SSH.
The cluster is queried from its own hosts, so the operator needs only SSH access.
"""

"""Deploys and updates a cluster's machines over SSH.

The operator's machine plans each step, and a small program (``onhost``) carries it out on each host. That program takes
JSON requests instead of shell scripts. So nothing needs quoting, every step can be repeated, and tests need no SSH. The
cluster is queried from its own hosts, so the operator needs only SSH access.
"""

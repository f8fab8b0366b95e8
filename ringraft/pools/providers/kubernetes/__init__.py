"""Kubernetes: each machine is one Pod, which owns a Secret with its start command.

``provider.py`` has the calls, which ``kubectl.py`` carries out. ``objects.py`` writes what is created, with the user's
``pod_overlay.py`` on top, and ``pod_status.py`` reads what becomes of it.
"""

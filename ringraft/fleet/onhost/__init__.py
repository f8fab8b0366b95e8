"""The program that is copied to each host. It uses only the standard library, and runs one subcommand (verb) per call.

Run it as ``python3 -I onhost.pyz VERB [SSH_CONNECTION]`` with one JSON object on stdin. It prints ``{"ok": true, ...}``
or ``{"ok": false, "code": ..., "detail": ...}``. No input passes through a shell. Every verb is idempotent. Verbs that
modify the installation directory (the prefix) hold a lock, so only one runs at a time.

The prefix holds ``releases/ID`` (one virtual environment each, complete once it has ``release.json``), the symbolic
links ``current`` and ``previous``, ``etc``, ``data``, ``logs``, ``incoming`` (uploaded files), ``node.pid``,
``loaded.json`` (what the running node read from ``etc``), ``update.json`` (the newest update that was tried), and
``restored`` (the hash of the backup that ``data`` was restored from).
"""

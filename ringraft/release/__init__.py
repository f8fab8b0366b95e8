"""How a bare machine gets the release that its cluster runs.

``line`` makes the shell command, which carries ``stub``. The stub verifies a voter, and runs the installer that the
voter serves (``fleet/bare``). The installer downloads what ``archives`` packs from the voter's own installation.
"""

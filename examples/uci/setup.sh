#!/bin/sh
# Makes sure that python.sh finds python-chess, and lists the installed engines.
set -eu
if ! python3 -c 'import chess.engine' 2>/dev/null; then
    python3 -m venv .venv
    .venv/bin/python -m pip install chess
fi
sh python.sh engines.py

#!/bin/sh
# Makes sure that python.sh finds python-chess, lists the installed engines, and prepares the books.
set -eu
if ! python3 -c 'import chess.pgn' 2>/dev/null; then
    python3 -m venv .venv
    .venv/bin/python -m pip install chess
fi
sh python.sh engines.py
sh python.sh books.py

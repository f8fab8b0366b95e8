#!/bin/sh
# Makes sure that python.sh finds NumPy: in the python3 on PATH, or else in a new .venv.
set -eu
if python3 -c 'import numpy' 2>/dev/null; then
    exit 0
fi
python3 -m venv .venv
.venv/bin/python -m pip install numpy

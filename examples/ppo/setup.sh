#!/bin/sh
# Makes sure that python.sh finds the packages: in the python3 on PATH, or else in a new .venv.
set -eu
if python3 -c 'import pettingzoo, pygame, sb3_contrib' 2>/dev/null; then
    echo "using the packages of $(command -v python3)"
    exit 0
fi
python3 -c 'import sys; sys.exit(sys.version_info < (3, 10) and "sb3-contrib needs Python 3.10 or later; put a newer python3 on the PATH")'
echo "python3 lacks sb3-contrib or PettingZoo; installing them into .venv, which takes a few minutes"
python3 -m venv .venv
# The network is too small for a GPU, and the default build for Linux brings gigabytes of CUDA libraries.
.venv/bin/python -m pip install --retries 1 --index-url https://download.pytorch.org/whl/cpu torch ||
    echo "the CPU build is not available; installing the default build"
.venv/bin/python -m pip install 'sb3-contrib>=2.9,<3' 'pettingzoo>=1.28,<2' pygame-ce

#!/bin/sh
# Deploy until enough machines run a healthy node. The same as: ringraft fleet repair
# Runs as a shell script and as a Python script alike: to Python, what the shell reads is a string.
""":"
set -eu
needs=run
. "$(dirname "$0")/environment.sh"
exec "$python" -m ringraft fleet repair "$@"
":"""

import os
import sys

os.environ.setdefault("RINGRAFT_PYTHON", sys.executable)
os.execv("/bin/sh", ["sh", os.path.abspath(__file__), *sys.argv[1:]])

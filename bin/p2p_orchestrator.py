#!/bin/sh
# Start a node. The same as: ringraft node, except that a node that is alone also runs work.
# Runs as a shell script and as a Python script alike: to Python, what the shell reads is a string.
""":"
set -eu
needs=run
. "$(dirname "$0")/environment.sh"
exec "$python" -m ringraft node --work-when-alone "$@"
":"""

import os
import sys

os.environ.setdefault("RINGRAFT_PYTHON", sys.executable)
os.execv("/bin/sh", ["sh", os.path.abspath(__file__), *sys.argv[1:]])

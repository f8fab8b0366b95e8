#!/bin/sh
# Start the stopped nodes. The same as: ringraft fleet start
# This file is both a shell script and a Python script: Python sees the shell part as a string.
""":"
set -eu
needs=run
. "$(dirname "$0")/environment.sh"
exec "$python" -m ringraft fleet start "$@"
":"""

import os
import sys

os.environ.setdefault("RINGRAFT_PYTHON", sys.executable)
os.execv("/bin/sh", ["sh", os.path.abspath(__file__), *sys.argv[1:]])

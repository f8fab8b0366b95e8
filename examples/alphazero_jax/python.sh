#!/bin/sh
# Runs the Python that setup.sh has chosen.
if [ -x .venv/bin/python ]; then
    exec .venv/bin/python "$@"
fi
exec python3 "$@"

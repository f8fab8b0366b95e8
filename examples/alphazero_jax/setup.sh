#!/bin/sh
# Makes sure that python.sh finds JAX and its libraries: in the python3 on PATH, or else in a new .venv.
set -eu
if python3 -c 'import flax, jax, mctx, optax, pgx' 2>/dev/null; then
    echo "using the JAX of $(command -v python3)"
    exit 0
fi
jax=jax
if nvidia-smi -L >/dev/null 2>&1; then
    jax='jax[cuda12]'
fi
echo "python3 lacks JAX, Flax, Optax, pgx or mctx; installing them into .venv"
python3 -m venv .venv
.venv/bin/python -m pip install "$jax" flax optax pgx mctx

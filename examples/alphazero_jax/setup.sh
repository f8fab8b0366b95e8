#!/bin/sh
# Makes sure that python.sh finds JAX and its libraries: in the python3 on PATH, or else in a new .venv.
set -eu
jax=jax modules='flax, jax, mctx, optax, pgx'
if nvidia-smi -L >/dev/null 2>&1; then
    # Without its plugin for CUDA, JAX would hold the GPU and compute on the CPUs.
    jax='jax[cuda12]' modules="$modules, jax_plugins"
fi
if python3 -c "import $modules" 2>/dev/null; then
    echo "using the JAX of $(command -v python3)"
    exit 0
fi
echo "python3 lacks JAX for this machine, Flax, Optax, pgx or mctx; installing them into .venv"
python3 -m venv .venv
.venv/bin/python -m pip install "$jax" flax optax pgx mctx

#!/bin/sh
# Makes sure that python.sh finds PyTorch: in the python3 on PATH, or else in a new .venv.
set -eu
# The stages get the machine's GPU, which a CPU build cannot use.
check='import torch'
if nvidia-smi -L >/dev/null 2>&1; then
    check='import torch; assert torch.version.cuda'
fi
if python3 -c "$check" 2>/dev/null; then
    echo "using the PyTorch of $(command -v python3)"
    exit 0
fi
echo "python3 has no PyTorch for this machine; installing it into .venv, which takes a few minutes"
python3 -m venv .venv
if ! nvidia-smi -L >/dev/null 2>&1; then
    # The default build for Linux brings gigabytes of CUDA libraries.
    .venv/bin/python -m pip install --retries 1 --index-url https://download.pytorch.org/whl/cpu torch ||
        echo "the CPU build is not available; installing the default build"
fi
.venv/bin/python -m pip install torch numpy

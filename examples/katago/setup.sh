# Provides ./katago (the engine), ./KataGo (its training scripts and configs) and ./.venv (their Python).
# A machine with an NVIDIA GPU also gets ./katago-cuda. It needs no git, curl, unzip, FUSE or python3-venv.
set -euo pipefail
version=1.16.4
repository=${KATAGO_REPOSITORY:-https://github.com/lightvector/KataGo}
pip() { .venv/bin/python -m pip install --quiet --no-cache-dir "$@"; }

download() {
    echo "downloading $repository/$1"
    python3 - "$repository/$1" <<'END' >.download
import shutil, sys, urllib.request
shutil.copyfileobj(urllib.request.urlopen(sys.argv[1], timeout=60), sys.stdout.buffer)
END
}

# Puts an official build into the directory $2. It is an AppImage, which a container cannot mount, so it is unpacked.
official() {
    download "releases/download/v$version/katago-v$version-$1-linux-x64.zip"
    python3 -m zipfile --extract .download .zip
    chmod +x .zip/katago
    (cd .zip && ./katago --appimage-extract >/dev/null)
    mv .zip/squashfs-root "$2"
    rm -r .zip .download
}

if [ -z "${KATAGO:-}" ] && [ "$(uname -m)" != x86_64 ]; then
    echo "KataGo has no Linux build for $(uname -m); compile it, and set KATAGO in game.yaml to that engine" >&2
    exit 1
fi

# The venv sees the packages of python3, so it uses the pip and the PyTorch that are there.
python3 -m venv --without-pip .venv
python3 -c 'import site; print(*site.getsitepackages(), sep="\n")' >"$(echo .venv/lib/*/site-packages)/outer.pth"
.venv/bin/python -c 'import pip' 2>/dev/null || .venv/bin/python -m ensurepip
pip torch psutil packaging sgfmill 'numpy<2.3' # shuffle.py fails with numpy 2.3

if [ -z "${KATAGO:-}" ] && nvidia-smi -L >/dev/null 2>&1; then
    official cuda12.8-cudnn9.8.0 .cuda
    # PyTorch's images have cuBLAS and cuDNN only as Python packages. A PyTorch for another CUDA version lacks these.
    libraries=$(.venv/bin/python -c 'import nvidia; print(nvidia.__path__[0])' 2>/dev/null) || true
    if [ ! -f "$libraries/cublas/lib/libcublas.so.12" ] || [ ! -f "$libraries/cudnn/lib/libcudnn.so.9" ]; then
        pip --target .libraries 'nvidia-cublas-cu12==12.8.*' 'nvidia-cuda-nvrtc-cu12==12.8.*' 'nvidia-cudnn-cu12==9.8.*'
        libraries=$PWD/.libraries/nvidia
    fi
    cat >katago-cuda <<END
#!/bin/sh
for directory in "$libraries"/*/lib; do
    export LD_LIBRARY_PATH="\$directory\${LD_LIBRARY_PATH:+:\$LD_LIBRARY_PATH}"
done
exec "$PWD/.cuda/AppRun" "\$@"
END
    chmod +x katago-cuda
    ./katago-cuda version || { echo "the CUDA build does not run; set KATAGO in game.yaml to an engine" >&2; exit 1; }
fi

conda=$(type -P micromamba mamba conda | head -1) || true
if [ -n "${KATAGO:-}" ]; then
    KATAGO=$(type -P "$KATAGO" || echo "$KATAGO")
elif [ -n "$conda" ] && [ ! -e katago-cuda ]; then # conda's package is large, and a GPU machine may never use it.
    "$conda" create --yes --prefix "$PWD/.conda" --override-channels --channel conda-forge "katago=$version=cpu*"
    KATAGO=$PWD/.conda/bin/katago
else
    if grep -qw avx2 /proc/cpuinfo; then official eigenavx2 .cpu; else official eigen .cpu; fi
    KATAGO=$PWD/.cpu/AppRun
fi
ln -s "$KATAGO" katago
./katago version || { echo "$KATAGO does not run; set KATAGO in game.yaml to an engine" >&2; exit 1; }

if [ -z "${KATAGO_SOURCE:-}" ]; then
    download "archive/refs/tags/v$version.tar.gz"
    KATAGO_SOURCE=$PWD/.source
    mkdir .source
    tar -xzf .download -C .source --no-same-owner --strip-components 1 "KataGo-$version"/{python,cpp/configs}
    rm .download
fi
ln -s "$KATAGO_SOURCE" KataGo
[ -f KataGo/python/train.py ] || { echo "$KATAGO_SOURCE has no python/train.py; correct KATAGO_SOURCE" >&2; exit 1; }

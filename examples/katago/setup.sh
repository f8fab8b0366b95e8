# Provides ./katago (the engine), ./KataGo (its training scripts and configs) and ./.venv (their Python).
set -euo pipefail
version=1.16.4

if [ -z "${KATAGO:-}" ]; then
    conda=$(type -P micromamba mamba conda | head -1) || true
    [ -n "$conda" ] || { echo "install micromamba or conda, or set KATAGO in game.yaml to an engine" >&2; exit 1; }
    "$conda" create --yes --prefix "$PWD/.conda" --override-channels --channel conda-forge "katago=$version=cpu*"
    KATAGO=$PWD/.conda/bin/katago
fi
ln -s "$(type -P "$KATAGO" || echo "$KATAGO")" katago
./katago version || { echo "$KATAGO does not run; correct KATAGO in game.yaml" >&2; exit 1; }

if [ -z "${KATAGO_SOURCE:-}" ]; then
    git clone --depth 1 --branch "v$version" https://github.com/lightvector/KataGo.git .source
    KATAGO_SOURCE=$PWD/.source
fi
ln -s "$KATAGO_SOURCE" KataGo
[ -f KataGo/python/train.py ] || { echo "$KATAGO_SOURCE has no python/train.py; correct KATAGO_SOURCE" >&2; exit 1; }

# The venv sees the packages of python3, so a PyTorch that is there is not installed again.
python3 -m venv .venv
python3 -c 'import site; print(*site.getsitepackages(), sep="\n")' >"$(echo .venv/lib/*/site-packages)/outer.pth"
.venv/bin/python -m pip install --quiet torch psutil packaging sgfmill 'numpy<2.3' # shuffle.py fails with numpy 2.3

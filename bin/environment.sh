# Sourced by the scripts in bin/. Sets $python to an interpreter with the packages of $needs (run, test or docs).
# RINGRAFT_PYTHON names the Python to build the environment from, RINGRAFT_VENV the directory to put it in.

root=$(CDPATH= cd -- "$(dirname -- "$0")/.." && pwd)

# Prints the first of the further arguments that is a Python from 3.11 on, and older than 3.$1.
first_python() {
    limit=$1
    shift
    for candidate in "$@"; do
        if command -v "$candidate" >/dev/null 2>&1 &&
            "$candidate" -c "import sys; sys.exit(not (3, 11) <= sys.version_info < (3, $limit))" >/dev/null 2>&1; then
            command -v "$candidate"
            return 0
        fi
    done
    return 1
}

find_python() {
    first_python 99 ${RINGRAFT_PYTHON:+"$RINGRAFT_PYTHON"} && return
    # An environment keeps its Python, whatever the PATH has now.
    [ -e "$venv/ringraft-environment.json" ] && first_python 99 "$venv/bin/python" && return
    # From 3.15 on, the lock lacks OpenSpiel, which the built-in games need.
    first_python 15 python3 python3.14 python3.13 python3.12 python3.11 python && return
    first_python 99 python3 python3.15 python && return
    echo "ringraft needs Python 3.11 or newer and found none on PATH; install one, or set RINGRAFT_PYTHON to it" >&2
    return 1
}

# Prints all that the choice of a finished environment depends on. Fails if there is none.
fingerprint() {
    echo "${RINGRAFT_PYTHON:-}" && uname -m && ls -Li "$venv/bin/python" &&
        cksum "$venv/ringraft-environment.json" "$root/requirements/build.txt" "$root/requirements/$needs.txt"
} 2>/dev/null

# The search starts Python twice, which takes longer than most commands. So it is repeated only after a change.
venv=${RINGRAFT_VENV:-$root/.venv}
chosen=$venv/chosen-for-$needs
if ! { read -r python && found=$(fingerprint) && [ "$(cat)" = "$found" ]; } 2>/dev/null <"$chosen"; then
    base=$(find_python) || exit 1
    python=$("$base" "$root/bin/environment.py" "$needs") || exit 1
    if [ "${python%/bin/*}" -ef "$venv" ] && found=$(fingerprint); then
        printf '%s\n' "$python" "$found" 2>/dev/null >"$chosen" || true
    fi
fi
PYTHONPATH=$root${PYTHONPATH:+:$PYTHONPATH}
export PYTHONPATH

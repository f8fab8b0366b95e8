#!/bin/sh
# Compiles the source in the current directory to ./built-engine, with the topmost makefile that knows EXE.
set -eu
top=$(pwd)
makefile=$(grep -rlw --include=Makefile --include=makefile EXE . | awk -F/ '{ print NF, $0 }' | sort -n | sed -n '1s/^[0-9]* //p')
if [ -z "$makefile" ]; then
    echo "the source has no makefile that names its program EXE; add one, or change build.sh" >&2
    exit 1
fi
cd "$(dirname "$makefile")"

# A file that was given as EVALFILE=@PATH, or under any other name, becomes that variable of make.
set --
for file in "$top"/.build-files/*/*; do
    if [ -f "$file" ]; then set -- "$@" "$(basename "$(dirname "$file")")=$file"; fi
done

if grep -q 'EXE = stockfish' "$top/$makefile" && grep -q '^help:' "$top/$makefile"; then
    # Stockfish needs a target and an architecture, and takes its networks from its own directory.
    for file in "$top"/.build-files/*/*.nnue; do
        if [ -f "$file" ]; then cp "$file" .; fi
    done
    case "$(uname -m)" in
        aarch64) arch=armv8 ;;
        *) if grep -qw avx2 /proc/cpuinfo; then arch=x86-64-avx2; else arch=x86-64; fi ;;
    esac
    set -- "$@" build ARCH="$arch"
fi
make --silent -j "$(nproc)" EXE=built-engine "$@"
if [ "$(pwd)" != "$top" ]; then mv built-engine "$top"; fi

#!/bin/sh
# Compiles Stockfish's source in the current directory to ./engine. For another engine, change this and bench.sh.
set -eu
case "$(uname -m)" in
    aarch64) arch=armv8 ;;
    *) if grep -qw avx2 /proc/cpuinfo; then arch=x86-64-avx2; else arch=x86-64; fi ;;
esac
make --silent -C src -j "$(nproc)" build ARCH="$arch"
mv src/stockfish engine

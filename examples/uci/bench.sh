#!/bin/sh
# Prints the signature and the speed of the build in the directory $1: its nodes at a fixed depth, and nodes a second.
set -eu
"$1/engine" bench 16 1 7 2>&1 >/dev/null | awk '
    /^Nodes searched/ { nodes = $NF }
    /^Nodes\/second/ { printf "{\"signature\": %s, \"speed\": %s}\n", nodes, $NF; found = 1 }
    END { if (!found) { print "the engine ended before its bench did" > "/dev/stderr"; exit 1 } }'

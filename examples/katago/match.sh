set -euo pipefail
candidate=$1 opponent=$2 games=$3 seed=$4 out=$5 size=$6 visits=$7 threads=$8
. ./settings.sh
net() { if [ "$1" = random ]; then echo /dev/null; else echo "$1/model.bin.gz"; fi; }
settings+=",numBots=2,botName0=candidate,botName1=opponent,numGamesTotal=$games,allowResignation=false"
# Opening moves are drawn from the policies, so that games differ: about 3 on 7x7, and 22 on 19x19.
settings+=",initGamesWithPolicy=true,policyInitAreaProp=0.06,compensateAfterPolicyInitProb=0"
settings+=",nnModelFile0=$(net "$candidate"),nnModelFile1=$(net "$opponent")"

"$engine" match -config KataGo/cpp/configs/match_example.cfg -override-config "$settings" -sgf-output-dir "$out"
.venv/bin/python viewer.py "$out" || echo "no games for the viewer" >&2
# One game on each line.
awk '{
    side = /PB\[candidate\]/ ? "B" : "W"
    if (!match($0, /RE\[[BW]\+/)) draws++; else if (substr($0, RSTART + 3, 1) == side) wins++; else losses++
    gsub(/C\[[^]]*\]/, ""); if (!seen[side $0]++) distinct++
} END { printf "{\"wins\": %d, \"draws\": %d, \"losses\": %d, \"distinct\": %d}\n", wins, draws, losses, distinct }' \
    "$out"/*.sgfs

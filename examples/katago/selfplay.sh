set -euo pipefail
model=$1 games=$2 seed=$3 out=$4 size=$5 visits=$6 threads=$7
. ./settings.sh
few=$((visits / 4 + 1)) # for the moves that are not trained on, and for games that are decided
settings+=",dataBoardLen=$size,cheapSearchProb=0.25,cheapSearchVisits=$few,reducedVisitsMin=$few"
# No side searches, forks or handicaps: each costs more visits than a move here.
settings+=",estimateLeadProb=0,compensateAfterPolicyInitProb=0,fancyKomiVarying=false,rootNumSymmetriesToSample=1"
settings+=",earlyForkGameProb=0,forkGameProb=0,sekiForkHackProb=0,normalAsymmetricPlayoutProb=0"
# KataGo spreads its visits and then prunes the rare ones. With fewer visits than moves, that leaves little to learn from.
settings+=",rootDesiredPerChildVisitsCoeff=0,rootFpuReductionMax=0.1,chosenMovePrune=0,useLcbForSelection=false"

# KataGo plays without a network if it finds none in -models-dir. It does not enter a link to a directory there.
"$engine" selfplay -config KataGo/cpp/configs/training/selfplay1_maxsize9.cfg -override-config "$settings" \
    -models-dir "${model:-empty}" -output-dir "$out" -max-games-total "$games"
.venv/bin/python viewer.py "$out" || echo "no games for the viewer" >&2
.venv/bin/python report.py games "$out"

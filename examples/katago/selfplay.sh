set -euo pipefail
models=$1 seed=$2 out=$3 size=$4 visits=$5 threads=$6 search=${7:-small}
games=1000000 # It never ends.
. ./settings.sh
settings+=",dataBoardLen=$size"
if [ "$search" = full ]; then
    # KataGo's own search for the start of a run, whose 600 visits go with 100 for the moves that are not trained on.
    config=selfplay1.cfg few=$(((visits + 5) / 6))
else
    config=selfplay1_maxsize9.cfg few=$((visits / 4 + 1))
    # No side searches, forks or handicaps: each costs more visits than a move here.
    settings+=",estimateLeadProb=0,compensateAfterPolicyInitProb=0,fancyKomiVarying=false,rootNumSymmetriesToSample=1"
    settings+=",cheapSearchProb=0.25,earlyForkGameProb=0,forkGameProb=0,sekiForkHackProb=0,normalAsymmetricPlayoutProb=0"
    # KataGo spreads its visits and then prunes the rare ones. With fewer visits than moves, that leaves little to learn.
    settings+=",rootDesiredPerChildVisitsCoeff=0,rootFpuReductionMax=0.1,chosenMovePrune=0,useLcbForSelection=false"
fi
((few >= 2)) || few=2 # One visit searches no move, and KataGo then fails an assertion.
settings+=",cheapSearchVisits=$few,reducedVisitsMin=$few"
# A GPU plays about this many rows a minute with a large network. The rows of an unfinished file are lost with a machine.
settings+=",maxRowsPerTrainFile=400"

# KataGo looks for a newer network in -models-dir every 20 seconds, and plays without one while there is none.
exec .venv/bin/python announce.py "$out" "$models" \
    "$engine" selfplay -config "KataGo/cpp/configs/training/$config" -override-config "$settings" \
    -models-dir "$models" -output-dir "$out"

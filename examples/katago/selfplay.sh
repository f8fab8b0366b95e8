set -euo pipefail
model=$1 games=$2 seed=$3 out=$4 size=$5 visits=$6 threads=$7
. ./settings.sh
settings+=",dataBoardLen=$size,cheapSearchProb=0.25,cheapSearchVisits=$((visits / 4 + 1)),reduceVisits=false"
settings+=",estimateLeadProb=0,fancyKomiVarying=false,normalAsymmetricPlayoutProb=0,rootNumSymmetriesToSample=1"

mkdir models # While it is empty, KataGo plays without a network.
[ -z "$model" ] || ln -s "$model" models/
./katago selfplay -config KataGo/cpp/configs/training/selfplay1_maxsize9.cfg -override-config "$settings" \
    -models-dir models -output-dir "$out" -max-games-total "$games"
.venv/bin/python -c 'import json, sys, numpy
print(json.dumps({"rows": sum(len(numpy.load(path)["globalInputNC"]) for path in sys.argv[1:])}))' "$out"/*/tdata/*.npz

# A stage that was given a GPU must use it. A GPU build fails by itself if that GPU is unusable.
engine=./katago
if [ -n "${CUDA_VISIBLE_DEVICES:-}" ]; then
    [ ! -e katago-cuda ] || engine=./katago-cuda
    if [[ $("$engine" version) == *"(CPU)"* ]]; then
        echo "this stage has a GPU, but the engine is a CPU build; check nvidia-smi, and KATAGO in game.yaml" >&2
        exit 1
    fi
    ((threads > 0)) || threads=$((games < 256 ? games : 256))
fi
((threads > 0)) || threads=1
if ((threads > games)); then
    echo "warning: threads is $threads, but this item has only $games games; set parallel_games in game.yaml, or raise games_per_item" >&2
    threads=$games
fi

# The cache of the network's outputs holds about 32 searches of each running game, up to KataGo's own size.
cache=14
while ((cache < 21 && 2 ** cache < 32 * threads * visits)); do cache=$((cache + 1)); done

# What selfplay.sh and match.sh change in KataGo's own configs, for one board and one set of rules.
settings="bSizes=$size,bSizeRelProbs=1,allowRectangleProb=0,maxMovesPerGame=$((3 * size * size))"
settings+=",koRules=POSITIONAL,scoringRules=AREA,taxRules=NONE,hasButtons=false,multiStoneSuicideLegals=false"
settings+=",komiAuto=false,komiMean=7,handicapProb=0,maxVisits=$visits,nnRandSeed=$seed"
settings+=",numGameThreads=$threads,nnMaxBatchSize=$threads,numEigenThreadsPerModel=$threads"
settings+=",nnCacheSizePowerOfTwo=$cache,nnMutexPoolSizePowerOfTwo=$((cache - 6))"

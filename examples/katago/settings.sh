# What selfplay.sh and match.sh change in KataGo's own configs, for one small board and one set of rules.
settings="bSizes=$size,bSizeRelProbs=1,allowRectangleProb=0,maxMovesPerGame=$((3 * size * size))"
settings+=",koRules=POSITIONAL,scoringRules=AREA,taxRules=NONE,hasButtons=false,multiStoneSuicideLegals=false"
settings+=",komiAuto=false,komiMean=7,handicapProb=0,maxVisits=$visits,nnRandSeed=$seed"
settings+=",numGameThreads=$threads,nnMaxBatchSize=$threads,numEigenThreadsPerModel=$threads"
settings+=",nnCacheSizePowerOfTwo=14,nnMutexPoolSizePowerOfTwo=8"

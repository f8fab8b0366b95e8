"""A command line for each command, by where it can run. A new command needs one here.

``NAME = LINE`` keeps the output as ``$NAME``. ``CODE: LINE`` expects that exit code in place of 0.
The health checks have two codes, because a busy machine fails them.
"""

NEED_LINUX = """
    node
    node empty-log --data-dir .
    dev
    dev status
    dev kill leader
    dev stop
    demo
    recover --data-dir . --bind 127.0.0.1:1
    backup restore cluster.backup --node-id n1 --data-dir new
"""

WITH_A_CLUSTER = """
    status
    0|1: doctor
    manual install
    completion zsh
    api /whoami
    debug bundle --out report.tar.gz
    config show
    config validate
    config set queue.retention_s=7200
    context add lab --addr $ADDRESS
    context use lab
    context list
    context remove lab
    tls ca --dir tls
    tls cert n1 --dir tls --host 127.0.0.1
    tls show tls/n1.pem
    token create reader --out reader.token
    token list
    4: token revoke 000000000000
    token confirm --yes
    audit note maintenance
    audit list

    SHA = data put large.bin
    data get $SHA --to again.bin
    data pin $SHA
    data pins
    data unpin $SHA
    data where $SHA
    data list
    data plan
    data status
    data check
    data usage

    run --id first --workdir code --input data --follow -- sh list.sh {out}
    work wait first
    work watch first
    work show first
    work logs first
    1: work exec first true
    work metrics first
    work compare first
    work download first --to results
    work reproduce first --to again --yes
    work add idle --id idle
    1: work why idle
    work priority 90 idle
    work cancel idle
    work rerun idle --id idle-again
    work cancel idle-again
    work retry idle
    work pause idle
    work resume idle
    work list
    work limits
    work shares
    work weights
    work quarantine
    4: work unquarantine idle hex8_2p
    4: work unquarantine idle hex8_2p
    work local --addr $WORKER
    import legacy.db

    game init nim
    game check nim --games 2
    game add nim
    game list
    game show nim
    game versions nim
    game init other --name other
    game add other
    game add changed
    game diff other
    game restore other 1
    game remove other
    loop start nim generations=1 num_games=8 gate=false rating_share=0 --wait
    loop status nim
    loop list
    model list nim
    model show nim
    model games nim --to records
    model download nim --to best
    model promote nim@1
    model rollback nim@1 --dry-run
    dataset list
    dataset show nim
    dataset export nim --to export
    dataset import nim:copy export
    dataset exclude nim --generations 1 --dry-run
    dataset include nim --generations 1
    elo result nim random greedy --wins 2 --losses 8
    elo name nim nim@1 first
    elo export nim
    elo import nim games.pgn
    elo exclude nim --agent random
    elo exclusions nim
    elo include nim --agent random
    elo leaderboard nim
    elo history nim
    elo matrix nim
    elo progress nim
    elo milestones nim
    elo compare nim
    elo workers
    elo sync
    priorities

    node drain w1
    1: elo match nim nim:copy --games 4
    dataset import nim:other export
    dataset delete nim:other --yes
    delete nim:copy --yes
    game delete nim --dry-run
    loop start nim:idle endless=true
    loop pause nim:idle
    loop set nim:idle games_per_item=16
    loop resume nim:idle
    1: loop recover nim:idle
    loop cancel nim:idle
    PLAN = gauntlet start nim@1 'opponents=["random"]'
    gauntlet status $PLAN
    gauntlet list
    gauntlet pause $PLAN
    gauntlet priority $PLAN 60
    gauntlet resume $PLAN
    gauntlet cancel $PLAN
    1: gauntlet games $PLAN
    PLAN = tournament start nim 'agents=["random", "greedy"]'
    tournament status $PLAN
    tournament list
    tournament cancel $PLAN
    1: spsa start nim candidate=random
    spsa list
    4: spsa status spsa-000000000000
    4: spsa pause spsa-000000000000
    4: spsa priority spsa-000000000000 60
    4: spsa resume spsa-000000000000
    4: spsa cancel spsa-000000000000
    PLAN = cmaes start nim
    cmaes status $PLAN
    cmaes list
    cmaes cancel $PLAN
    campaign create idle --id many --target 10
    campaign target many 20
    campaign pause many
    campaign resume many
    campaign show many
    campaign list
    campaign cancel many
    schedule create idle --id yearly --cron '0 3 1 1 *'
    schedule run yearly
    schedule pause yearly
    schedule resume yearly
    schedule show yearly
    schedule list
    schedule delete yearly
    TOKEN = lock acquire deploy
    lock renew deploy $TOKEN
    lock show deploy
    lock list
    lock release deploy $TOKEN
    lock run deploy -- true
    events tail
    notify list
    1: notify add nothing://here
    4: notify test nobody
    4: notify resume nobody
    4: notify remove nobody
    secret set KEY --from-file data/rows.csv
    secret list
    secret remove KEY
    pool list
    2: pool add empty.yaml
    2: pool offers empty.yaml
    2: pool try empty.yaml
    4: pool show none
    4: pool pause none
    4: pool resume none
    4: pool remove none

    backup create cluster.backup --files backup-files
    backup inspect cluster.backup --files backup-files
    2: backup list nowhere
    2: backup remove nowhere --cluster-id rehearsal --yes
    node undrain w1
    node list
    node config
    node loglevel INFO
    node mode
    node members list
    1: node members add n1 127.0.0.1:1
    4: node members remove n9
    node ban w1
    node unban w1
    node ban w1
    node unban w1
    election status
    election transfer n1
    1: election start
    raft status
    raft log
    raft digest
    raft snapshot
    gossip peers
    swim members
    swim status
    relay status
    0|5: fleet local
    fleet unit
    1: work reset --confirm wrong
    1: node reset --addr $WORKER --confirm wrong
    node shutdown --addr $WORKER --yes
"""

OVER_SSH = """
    fleet key
    RELEASE = fleet build --source $CHECKOUT --locks locks --wheels wheels
    fleet deploy $HOSTS --release $RELEASE --release-key release.key.pub --yes
    fleet status $HOSTS
    fleet check $HOSTS
    fleet start $HOSTS
    fleet repair $HOSTS --release $RELEASE
    fleet repair $HOSTS --release $RELEASE
    fleet update $HOSTS --release $RELEASE --yes
    fleet rotate-secret $HOSTS
    1: fleet rollback $HOSTS
"""

# Each of these has a test of its own.
UNTIL_STOPPED = """
    dashboard
    events post
"""

"""What each kind of problem means. A test compares these kinds with those that the source makes."""

from __future__ import annotations

from docs.tables.render import table
from ringraft.problems import nodes, strength, training
from ringraft.state.training.decide.health import RECENT_ITEMS, RECENT_TRAININGS

KINDS = {
    "Nodes": {
        "voter_down": "A voter [does not answer](../failures.md#a-node-does-not-answer).",
        "workers_down": "Workers are down, and others take their items.",
        "voter_unhealthy": "A voter [fails a health check](../failures.md#a-node-is-degraded).",
        "worker_unhealthy": "A worker's machine fails a health check.",
        "upload_stuck": "A worker cannot upload results, as through a [proxy](../../operations/proxy.md).",
        "overloaded": "A voter gets [more requests than it can serve](../failures.md#a-voter-is-overloaded).",
        "limit_reached": "A voter has reached a limit that you can raise, such as `http.connections_max`.",
        "states_differ": "[The voters' states differ](../failures.md#the-voters-states-differ).",
        "clock_jumped": "[A clock is wrong](../failures.md#a-clock-is-wrong).",
        "worker_out_of_service": "A worker is [out of service](../failures.md#a-worker-is-out-of-service) or on trial.",
        "workers_late": "Copies keep finishing the games of these [slow workers](../training.md#slow-machines) first.",
        "worker_over_quota": "A worker has exceeded its quota of follow-ups or uploads.",
        "limits_not_enforced": "A resource limit is set on workers that cannot create cgroups.",
        "gpu_withdrawn": "A worker does not offer a faulty card.",
        "gpus_unused": f"Programs have left their GPUs idle for {nodes.UNUSED_S / 60:g} minutes.",
        "idle_gpus": "GPUs with a price have been idle for `notify.idle_s`.",
        "nodes_drained": "Somebody has drained these nodes.",
        "node_distrusted": "A [banned worker](../history.md#banning-a-worker) is still up.",
        "join_refused": "A new machine [cannot join](../joining.md#when-a-join-fails).",
        "release_not_packed": "A voter cannot pack the release that new machines download.",
        "receiver_failing": "A receiver of [notifications](../notifications.md#delivery) gets no messages.",
        "check_failed": "One of the leader's checks has a bug, so its problems are not listed.",
    },
    "Work": {
        "no_worker": "[Items wait](../failures.md#work-waits) that no worker can run.",
        "quarantine": "Items are held back, because others like them [keep failing](../failures.md#work-fails).",
        "campaign_paused": "A campaign is paused.",
        "type_paused": "Somebody has paused a work type.",
        "items_hung": "An item of a loop or campaign takes [far longer than usual](../training.md#slow-machines).",
        "items_restarting": "An item keeps starting again from the same point.",
        "queue_full": "[The queue is full](../failures.md#the-queue-is-full).",
    },
    "Files": {
        "files_missing": "The state refers to [files that no node has](../failures.md#files-are-missing).",
        "files_unchecked": "A new leader has not checked the files yet.",
        "items_waiting": "Running items wait for a download or an upload.",
        "disk_filling": "A voter's [disk will soon be full](../failures.md#disks-fill-up).",
        "disk_short": "A node has less room than `data.spare_bytes`.",
        "disks_full": "Self-play is paused, because the voters' disks are full.",
        "too_few_copies": "Some files have too few copies.",
        "too_many_files": "The files on the nodes' disks are near or at the number that the leader can track.",
        "archive_large": "The archive nears `archive.bytes_max`.",
        "output_large": "The output of items nears `data.output_bytes_max`, at which the oldest is deleted.",
        "older_games": "The leader cannot write or read a [volume](../datasets.md#volumes), so games may expire late.",
        "store_failing": "[The object store fails](../failures.md#the-object-store-fails).",
        "store_shared": "The cluster was copied or moved, and has a new folder in the bucket. See `data.store_adopts`.",
        "store_keeps_versions": "The bucket keeps deleted objects, so nothing is freed.",
    },
    "Pools": {
        "pool_waiting": "A pool waits for something that should pass by itself.",
        "pool_budget_low": "A pool has spent most of its budget.",
        "pool_budget_spent": "A pool has spent its budget.",
        "pool_paused": "A pool has paused itself.",
        "pool_provider": "The provider is unreachable, its key is missing or refused, or the account has no credit.",
        "pool_other_account": "A pool has machines of another account.",
        "pool_no_offer": "No offer fits the pool.",
        "pool_failing": "A pool has got no working machine in several tries.",
        "pool_queue_stuck": "A Slurm job is stuck.",
        "pool_worker_down": "The worker of a rented machine is down.",
        "pool_not_deleted": "The provider has not confirmed that a machine is deleted, so it may still cost money.",
        "pool_outdated": "Some machines were started with an older pool.yaml.",
    },
    "Training": {
        "loop_stuck": "A loop cannot go on, for example because it lacks a worker or its setup fails.",
        "loop_failed": "A loop [has failed](../training.md#failures), and no other has followed it.",
        "loop_budget_spent": "A loop has paused at its `budget`.",
        "input_ignored": "A stage [never opened](../game-yaml.md#inputs-that-are-never-opened) its model or its games.",
        "training_diverged": "A training's [loss is not finite](../game-yaml.md#a-training-that-diverges).",
        "training_fails_on_file": "A training failed, and named a file of its window or had a damaged one.",
        "games_excluded": f"The last {training.EXCLUDED_MIN} self-play items were excluded as they arrived.",
        "games_repeat": f"At least {training.REPEATED_SHARE_MIN:.0%} of the last {RECENT_ITEMS} self-play items "
        "wrote the same files as earlier ones. `selfplay.data` keeps logs out of that comparison.",
        "games_wasted": f"Over the last {RECENT_TRAININGS} trainings, most games left the window unused.",
        "games_worn_out": f"Each game is trained on more than {training.TIMES_TRAINED_MAX} times.",
        "lineage_shared": "Two loops or campaigns train one run, or a single training waits to change its state.",
        "lineage_mixed": "Another training has changed the run's state.",
        "lineage_restarted": "A training found no state, although the run had models.",
        "worker_outlier": "A worker's [results differ](../ratings.md#a-worker-whose-results-differ) from the others'.",
        "workers_disagree": "The results of two workers differ, and no third has played the same matches.",
        "abandoned_best": "A rollback has abandoned the best model, so its games may be excluded.",
        "models_collapsed": "The run has [collapsed](../safeguards.md#how-a-collapse-is-found), or "
        f"{strength.COLLAPSED_MIN} models in a row scored at most {strength.COLLAPSED_SCORE_MAX:.0%} in their gates "
        "and no check can decide.",
        "rolled_back": "A loop [went back by itself](../safeguards.md#going-back).",
        "gate_rejects": f"The gate has rejected {strength.REJECTIONS_MIN} or more models in a row.",
        "gate_draws": "The gate rejects models because most of its games are [draws](../ratings.md#draws).",
        "gate_undecided": "Gates stay undecided because of [void games](../ratings.md#void-games).",
        "void_games": "A worker's matches have far more void games than the other workers'.",
        "match_uneven": "Models do not [score evenly against themselves](../ratings.md#seats).",
        "not_improving": "The run has [a plateau](../safeguards.md#how-a-plateau-is-found), or its "
        '[verdict](../ratings.md#the-verdict) is "No" after the first models.',
    },
}
TABLES = [
    table(heading, ("Kind", "Meaning"), [(f"`{kind}`", meaning) for kind, meaning in kinds.items()])
    for heading, kinds in KINDS.items()
]

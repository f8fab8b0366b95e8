set -euo pipefail
state=$1 files=$2 total_rows=$3 out=$4 metrics=$5 size=$6 network=$7 per_row=$8 batch=$9 lr_scale=${10}
samples_max=${11} epoch_max=${12} soft_policy=${13}
min() { echo $(($1 < $2 ? $1 : $2)); }
run() { .venv/bin/python "KataGo/python/$1" "${@:2}"; }
too_little_data() { echo '{"model": null}'; exit; }

# train.py would fall back to the CPU.
if [ -n "${CUDA_VISIBLE_DEVICES:-}" ] && ! .venv/bin/python -c 'import torch; torch.ones(1, device="cuda").item()'; then
    echo "this stage has a GPU, but PyTorch cannot use it" >&2
    exit 1
fi

# train.py would ignore -model-kind, and go on with the network of its checkpoint.
trained=$(cat "$state/network" 2>/dev/null || echo "$network")
[ "$trained" = "$network" ] || { echo "this run trains $trained; start $network as a new run with games_from=" >&2; exit 1; }
echo "$network" >"$state/network"

# A training is as long as its new rows allow, up to samples_max. Without that limit, a late training would get more
# rows, and make the next one later still.
old_rows=$(cat "$state/rows" 2>/dev/null || echo 0)
((old_rows <= total_rows)) || old_rows=0 # The state comes from another run.
window_rows=$(.venv/bin/python report.py window "$files" "$total_rows" $((total_rows - old_rows)))
new_rows=$(min $((total_rows - old_rows)) "$window_rows")
((new_rows >= 2 * batch)) || too_little_data
samples=$(min $((new_rows * per_row)) "$samples_max")
epochs=$(((samples + epoch_max - 1) / epoch_max))
epoch_samples=$((samples / epochs))

# train.py saves after each epoch. The next attempt gets that file back, on any machine.
saves=${RINGRAFT_CHECKPOINT_DIR:-$(mktemp -d)}
finished=0
for ((epoch = 1; epoch < epochs; epoch++)); do
    [ ! -f "$saves/epoch-$epoch" ] || finished=$epoch
done
if ((finished > 0)); then
    echo "resuming after epoch $finished of $epochs"
    cp "$saves/epoch-$finished" "$state/checkpoint.ckpt"
fi

# The first four options make shuffle.py draw from the newest window_rows rows. An epoch takes whole shuffled files.
# OMP_NUM_THREADS has the item's cpus.
mkdir shuffled scratch
run shuffle.py "$files" -min-rows 1 -expand-window-per-row 1 -taper-window-exponent 1 -max-rows "$window_rows" \
    -keep-target-rows $(((epochs - finished) * epoch_samples)) -num-processes "${OMP_NUM_THREADS:-1}" \
    -approx-rows-per-out-file "$(min $((epoch_samples / 8 + 8 * batch)) 70000)" \
    -batch-size "$batch" -out-dir shuffled/train -out-tmp-dir scratch -output-npz

for ((epoch = finished + 1; epoch <= epochs; epoch++)); do
    # The exported network is a moving average over about the last quarter of the training.
    run train.py -traindir "$state" -datadir shuffled -pos-len "$size" -model-kind "$network" -batch-size "$batch" \
        -samples-per-epoch "$epoch_samples" -max-epochs-this-instance 1 -swa-period-samples "$((samples / 32))" \
        -lr-scale "$lr_scale" -soft-policy-weight-scale "$soft_policy" -no-export -sleep-seconds-per-epoch 0 \
        ${CUDA_VISIBLE_DEVICES:+-use-fp16}
    .venv/bin/python report.py curve "$state/metrics_train.json" >>"$metrics"
    # The cluster keeps earlier states for rollbacks, so a state needs only its newest checkpoint.
    rm -rf "$state"/{*.log,metrics_*.json,longterm_checkpoints,checkpoint_prev*.ckpt}
    if ((epoch < epochs)); then
        cp "$state/checkpoint.ckpt" "$saves/epoch.tmp"
        mv "$saves/epoch.tmp" "$saves/epoch-$epoch"
        rm -f "$saves/epoch-$((epoch - 1))"
    fi
done
echo "$total_rows" >"$state/rows"

mkdir "$out/net"
run export_model_pytorch.py -checkpoint "$state/checkpoint.ckpt" -use-swa -export-dir "$out/net" \
    -model-name "$network-d$total_rows" -filename-prefix model
gzip "$out/net/model.bin"
.venv/bin/python report.py result "$out/net" "$samples" "$window_rows"

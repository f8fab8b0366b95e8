set -euo pipefail
state=$1 files=$2 total_rows=$3 out=$4 metrics=$5 size=$6 network=$7 per_row=$8 batch=$9 lr_scale=${10}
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

# A training is one epoch, as long as the new rows allow, because train.py sleeps for 5 seconds before each epoch.
old_rows=$(cat "$state/rows" 2>/dev/null || echo 0)
((old_rows <= total_rows)) || old_rows=0 # The state comes from another run.
window_rows=$(.venv/bin/python report.py rows "$files")
new_rows=$((total_rows - old_rows < window_rows ? total_rows - old_rows : window_rows))
((new_rows >= 2 * batch)) || too_little_data
samples=$((new_rows * per_row))

# These options make shuffle.py draw from every file that it is given.
mkdir shuffled scratch
run shuffle.py "$files" -min-rows 1 -expand-window-per-row 1 -taper-window-exponent 1 -keep-target-rows "$samples" \
    -batch-size "$batch" -out-dir shuffled/train -out-tmp-dir scratch -num-processes 1 -output-npz

# The exported network is a moving average over about the last quarter of the epoch.
run train.py -traindir "$state" -datadir shuffled -pos-len "$size" -model-kind "$network" -batch-size "$batch" \
    -samples-per-epoch "$samples" -max-epochs-this-instance 1 -swa-period-samples "$((samples / 32))" \
    -lr-scale "$lr_scale" -soft-policy-weight-scale 2 -no-export -sleep-seconds-per-epoch 0
echo "$total_rows" >"$state/rows"

mkdir "$out/net"
run export_model_pytorch.py -checkpoint "$state/checkpoint.ckpt" -use-swa -export-dir "$out/net" \
    -model-name "$network-d$total_rows" -filename-prefix model
gzip "$out/net/model.bin"
.venv/bin/python report.py curve "$state/metrics_train.json" >>"$metrics"
rm -rf "$state"/{*.log,metrics_*.json,longterm_checkpoints} # They would grow without end.
.venv/bin/python report.py result "$out/net" "$samples" "$window_rows"

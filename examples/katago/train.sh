set -euo pipefail
state=$1 files=$2 total_rows=$3 out=$4 size=$5 network=$6 epoch=$7 per_row=$8 batch=$9 lr_scale=${10}
run() { .venv/bin/python "KataGo/python/$1" "${@:2}"; }
too_little_data() { echo '{"model": null}'; exit; }

# These options make shuffle.py use every file that it is given.
mkdir shuffled scratch
run shuffle.py "$files" -min-rows "$epoch" -expand-window-per-row 1 -taper-window-exponent 1 -batch-size "$batch" \
    -approx-rows-per-out-file "$epoch" -out-dir shuffled/train -out-tmp-dir scratch -num-processes 1 -output-npz
[ -f shuffled/train.json ] || too_little_data
# train.py earns its steps from the growth of this number. shuffle.py counts only the window, which stops growing.
echo "{\"range\": [0, $total_rows]}" >shuffled/train.json

touch started
run train.py -traindir "$state" -datadir shuffled -pos-len "$size" -model-kind "$network" -batch-size "$batch" \
    -samples-per-epoch "$epoch" -swa-period-samples "$((epoch / 2))" -lr-scale "$lr_scale" -no-export \
    -max-train-bucket-per-new-data "$per_row" -max-train-bucket-size "$((32 * epoch))" \
    -stop-when-train-bucket-limited -quit-if-no-data -sleep-seconds-per-epoch 0
rm -rf "$state"/{*.log,metrics_*.json,longterm_checkpoints} # They would grow without end.
[ "$state/checkpoint.ckpt" -nt started ] || too_little_data

mkdir "$out/net"
run export_model_pytorch.py -checkpoint "$state/checkpoint.ckpt" -use-swa -export-dir "$out/net" \
    -model-name "$network-d$total_rows" -filename-prefix model
gzip "$out/net/model.bin"
echo "{\"model\": \"net\", \"samples\": $(grep -o '"global_step_samples": [0-9]*' "$out/net/metadata.json" | tr -dc 0-9)}"

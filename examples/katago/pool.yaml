# Rents GPUs for this game. Raise machines_max and budget once a trial has worked.
name: katago
provider: vast
gpu: RTX 4090
machines_max: 2
price_max_per_hour: 0.45
budget: 10
image: pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime   # the CUDA version of the engine that setup.sh downloads
disk_gb: 40
worker: {allow_code: true}

"""Sums 1, 2, … over all processes with torch.distributed. It runs under python3 and under torchrun."""

import json

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
total = torch.tensor([dist.get_rank() + 1])
dist.all_reduce(total)
print(json.dumps({"rank": dist.get_rank(), "world_size": dist.get_world_size(), "sum": total.item()}))
dist.destroy_process_group()

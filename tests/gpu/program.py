"""What the jobs of test_gpu.py run. It prints its findings as one line of JSON, and goes on until a file exists.

``driver`` calls only NVIDIA's own library, so it also runs on the mock.
"""

import argparse
import ctypes
import json
import os
import subprocess
import sys
import time
from pathlib import Path

SIDE = 4096
"""A product of two such matrices of ones has this number in every cell, in any precision that a GPU uses for it."""


def driver(arguments):
    cuda = ctypes.CDLL("libcuda.so.1")

    def call(function, *values):
        if code := getattr(cuda, function)(*values):
            name = ctypes.c_char_p()
            cuda.cuGetErrorName(code, ctypes.byref(name))
            sys.exit(f"{function}: {name.value.decode()}")

    device, context, address = ctypes.c_int(), ctypes.c_void_p(), ctypes.c_uint64()
    call("cuInit", 0)
    call("cuDeviceGet", ctypes.byref(device), 0)
    call("cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
    call("cuCtxSetCurrent", context)
    for size in arguments.bytes:
        call("cuMemAlloc_v2", ctypes.byref(address), ctypes.c_size_t(size))
    return {"pid": os.getpid(), "uuid": os.environ["CUDA_VISIBLE_DEVICES"]}, lambda: time.sleep(0.05)


def torch(arguments):
    import torch

    if not torch.cuda.is_available():
        return {"count": 0}, None
    held = [torch.empty(size, dtype=torch.uint8, device="cuda") for size in arguments.bytes]
    ones = torch.ones(SIDE, SIDE, device="cuda")

    def work():
        return (ones @ ones)[0, 0].item(), held

    uuid = f"GPU-{torch.cuda.get_device_properties(0).uuid}"
    return {"count": torch.cuda.device_count(), "uuid": uuid, "is_right": work()[0] == SIDE}, work


def jax(arguments):
    import jax

    ones = jax.numpy.ones((SIDE, SIDE))
    findings = {
        "platforms": [device.platform for device in jax.devices()],
        "is_right": float((ones @ ones)[0, 0]) == SIDE,
        "bytes_limit": (jax.devices()[0].memory_stats() or {}).get("bytes_limit"),
        "uuid": os.environ["CUDA_VISIBLE_DEVICES"],
    }
    return findings, lambda: time.sleep(0.05)


def parent(arguments):
    """End, and leave a child that holds the memory."""
    command = [sys.executable, __file__, "driver", "--until", arguments.until, "--bytes", *map(str, arguments.bytes)]
    child = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=arguments.detach)
    return json.loads(child.stdout.readline()), None


def main():
    kinds = {function.__name__: function for function in (driver, torch, jax, parent)}
    parser = argparse.ArgumentParser()
    parser.add_argument("kind", choices=kinds)
    parser.add_argument("--bytes", type=int, nargs="*", default=[], help="pieces of GPU memory to take")
    parser.add_argument("--until", default="/")
    parser.add_argument("--detach", action="store_true")
    parser.add_argument("--uid", type=int)
    arguments = parser.parse_args()
    if arguments.uid is not None:
        os.setuid(arguments.uid)
    findings, work = kinds[arguments.kind](arguments)
    print(json.dumps(findings), flush=True)
    while work is not None and not Path(arguments.until).exists():
        work()


if __name__ == "__main__":
    main()

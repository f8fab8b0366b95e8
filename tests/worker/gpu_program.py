"""Uses the stand-in's GPU: as a program for some seconds, or as a task that waits for files before and after."""

import ctypes
import os
import sys
import time


def use_gpu(seconds):
    cuda, pointer = ctypes.CDLL("libcuda.so.1"), ctypes.c_void_p()
    code = cuda.cuInit(0) or cuda.cuDevicePrimaryCtxRetain(ctypes.byref(pointer), 0)
    code = code or cuda.cuMemAlloc_v2(ctypes.byref(pointer), ctypes.c_size_t(1 << 25))
    if code:
        raise RuntimeError(f"CUDA error {code}")
    time.sleep(seconds)
    if cuda.cuCtxSynchronize():
        raise RuntimeError("the GPU is lost")


def wait_for(path):
    while path and not os.path.exists(path):
        time.sleep(0.02)


def task(task):
    wait_for(task.config.get("before"))
    use_gpu(0)
    wait_for(task.config.get("after"))
    if task.config.get("fails"):
        raise RuntimeError("its own bug")
    return {"card": os.environ["CUDA_VISIBLE_DEVICES"]}


if __name__ == "__main__":
    use_gpu(float(sys.argv[1]))

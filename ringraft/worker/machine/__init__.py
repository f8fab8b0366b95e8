"""The worker's machine: its CPUs, memory, GPUs and health, and the user that programs run as."""

"""Runs real nodes as processes, in environments that can inject process, network, disk and clock faults."""

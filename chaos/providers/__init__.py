"""Mocks for Vast.ai and RunPod: servers on loopback whose machines are processes on this one."""

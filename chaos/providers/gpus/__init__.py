"""On the ``PYTHONPATH`` of a stand-in's machine, this folder gives it GPUs."""

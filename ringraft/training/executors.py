"""The former name of ``stages.executors``."""

from ringraft.training.stages.executors import built_in_executors

__all__ = ["built_in_executors"]

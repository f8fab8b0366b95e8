"""The exception that ends a simulated process."""

from __future__ import annotations


class ProcessKilled(BaseException):
    """The current process was killed. This is not an Exception, so the code under test does not catch it."""

"""One function (a decider) per command, grouped by subject.

A decider only reads the state. It returns a ``Decision`` for the machine to install, or ``Rejected``.
"""

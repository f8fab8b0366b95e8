"""Checks and audits a request by the command that it makes.

``auth.effects`` has the table of effects with their least roles. ``rows`` gives each command its effects, and ``items``
those of a new item, however it is added. ``gate`` is the one place that each command of a request passes.
"""

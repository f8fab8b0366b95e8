"""The steps of a loop with an end, which add its items in rounds so that their counts and seeds are exact.

A step records what its round has done, and adds what the rule of every loop (``state.training.cycle``) then asks for.
``planner`` is the way in, and ``items`` has the ids and seeds. One step hands a ``loop_progress`` to the next.
"""

"""The steps of a loop with an end, which add its items in rounds so that their counts and seeds are exact.

A step records what its round has done, and adds what the rule of every loop (``state.training.cycle``) then asks for.
``progress`` is what one step hands to the next, ``items`` has the ids and seeds, and ``planner`` is the way in.
"""

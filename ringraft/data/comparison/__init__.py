"""The table that compares work items: a column for each parameter that varies, and for each number that they report.

``fields`` names the values of one item, ``extremes`` adds a metric's lowest and highest, ``table`` collects them in
columns, and ``order`` ranks the rows. Long work is written as generators of small steps, so that a voter can run it in
time slices.
"""

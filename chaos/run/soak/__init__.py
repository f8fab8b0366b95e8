"""``ringraft-chaos soak``: a compressed month on real processes, and what each resource would take on day 30.

``rig`` runs the processes, whose voters ``voter`` changes, and ``story`` plays ``game`` on them in stages. After each
stage the loop is paused. ``ledgers`` then reads what it has done, ``checks`` looks for what was lost, and ``meter``
measures. ``growth`` extrapolates.
"""

"""The built-in games, an example of what a game provides: OpenSpiel's rules, a tree search and a small network.

NumPy and PyTorch train the same arrays, so either can resume the other's checkpoint.
"""

"""Builds and runs one node process. This package only connects the parts that the other packages provide."""

"""A deterministic simulator: runs the production code on a virtual clock, network and disk, from one seed."""

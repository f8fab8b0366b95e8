"""Pools: machines that the cluster rents and gives back by itself."""

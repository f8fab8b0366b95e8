"""Mutual TLS: node identities in certificates, SSL contexts, and the cluster's certificate authority.

A node's certificate carries its id as a name, because addresses move between rented machines. A client certificate is
optional, since browsers share the port, but must be valid if shown. Raft connections need a voter's certificate and
also the cluster secret, so a stolen key alone opens nothing.
"""

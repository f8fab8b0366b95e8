"""Mutual TLS: node identities in certificates, SSL contexts, and the cluster's certificate authority.

A node's certificate carries the node id as a DNS name, because addresses move between rented machines. A client
certificate is optional, because browsers use the same port, but it must be valid if presented. Raft connections need
both a voter's certificate and the cluster secret, so a stolen key alone gives no access.
"""

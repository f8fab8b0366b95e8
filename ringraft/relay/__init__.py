"""Reverse tunnels to workers behind NAT: the worker keeps a connection to a voter, which sends requests over it.

The relay is not a general proxy. A request names a member and one of ringraft's routes. The caller's identity is signed
for each request, and the target node authorises it. The relay stores nothing. It is used only where a direct connection
fails, because it sends each byte twice. Voters must be directly reachable.
"""

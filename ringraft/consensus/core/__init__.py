"""The Raft core: PySyncObj and the protocol rules added to it. Only this package imports PySyncObj.

PySyncObj tracks roles and terms, runs the election timer, grants and counts votes, advances the leader's commit index,
and makes a leader without a quorum step down. Log matching, replication, pre-vote, membership changes and applying
entries are implemented here.

The library's pickle encoding, transport, command forwarding, thread and file journal are not used. They would run code
from the network, lose acknowledged entries in a crash, or wait without a deadline.
"""

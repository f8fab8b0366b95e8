"""Leadership policies for the modes raft, bully and hybrid.

All modes share one Raft log with one election, because three election mechanisms could disagree. An *epoch* numbers one
period of leadership. A policy only decides under which epoch the Raft leader may append entries. In ``raft`` mode the
epoch is the term. In ``bully`` mode it is the epoch of the leader lease, if this node holds it. In ``hybrid`` mode it
is the term, and the leader transfers leadership to the voter with the highest priority.

The mode is part of the replicated state. Changing it starts a new generation, so that epochs of different modes are
never compared.
"""

"""The Raft core: PySyncObj and the protocol rules added to it. Only this package imports PySyncObj."""

"""Background work that only the leader does."""

"""Creating, storing, sending and installing snapshots."""

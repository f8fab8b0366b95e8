"""Routes of the work queue."""

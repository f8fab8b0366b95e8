"""Commands for the work queue."""

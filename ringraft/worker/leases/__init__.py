"""Gets and keeps a worker's work: its registration, claims, slots and the renewal of their leases."""

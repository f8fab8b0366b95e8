"""Routes of the work queue: items, leases, campaigns, schedules, locks and the WebSocket stream."""

"""Routes for health, nodes, voters, elections and events."""

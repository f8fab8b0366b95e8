"""Authenticated WebSocket connections between voters."""

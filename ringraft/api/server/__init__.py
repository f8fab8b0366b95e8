"""Serves requests: routing, middleware, validation and forwarding. Imports no route module."""

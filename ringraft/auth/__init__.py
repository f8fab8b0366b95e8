"""Authentication, roles, signed requests between nodes, and the error codes of the API."""

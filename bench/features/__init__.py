"""Times each feature through the command, the Python client and HTTP, beside a baseline."""

"""Small building blocks that several packages share."""

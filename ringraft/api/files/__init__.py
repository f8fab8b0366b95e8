"""Routes of the content store."""

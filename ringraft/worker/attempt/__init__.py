"""One attempt at an item, from claim to report."""

"""One attempt at an item, from claim to report: ``states`` decides, and ``driver`` does the I/O."""

"""The scheduler on virtual time: drawn fleets and work (``worlds``), their run, and the six ``promises``."""

"""``ringraft fleet``: deploys and updates machines over SSH."""

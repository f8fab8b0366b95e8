"""``ringraft dashboard``, and the local proxy that signs its requests in."""

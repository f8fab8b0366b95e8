"""What ``apply`` checks before it grants an item. ``ringraft.scheduling`` decides which item that is."""

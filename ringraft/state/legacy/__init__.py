"""The rules of command versions 4 to 12 that later versions replaced. They replay old logs and read old data.

Nothing here may change, because the digests of released logs depend on it.
"""

"""The code that users upload, as a worker caches it and sets it up."""

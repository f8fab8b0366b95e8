"""Diagnostics: ``ringraft doctor`` and ``ringraft debug``."""

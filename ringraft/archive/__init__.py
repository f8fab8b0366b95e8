"""The SQLite archive of finished work items and game results."""

"""Notifications: the leader turns what has happened into notices in the log, and delivers them through Apprise."""

"""Shared by all commands: connecting, output and exit codes."""

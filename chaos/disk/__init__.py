"""Tests on real disks: power cuts, crashes at system calls, failed writes and fsyncs, and corrupted files."""

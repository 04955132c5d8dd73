"""Optimistic transactions, in which command handlers run, and their replication."""

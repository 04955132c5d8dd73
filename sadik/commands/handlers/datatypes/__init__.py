"""Handlers of strings, counters, hashes, sets, sorted sets and lists."""

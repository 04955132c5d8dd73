"""Buckets that evict their coldest keys. Read ``evictor.py`` first."""

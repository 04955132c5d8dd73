"""Eviction for cache buckets, in approximate LRU order. Read ``evictor.py`` first."""

"""Buckets: their properties, their registry, and the placement of their keys. Start with ``registry.py``."""

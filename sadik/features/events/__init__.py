"""Keyspace notifications, and invalidations for client-side caches."""

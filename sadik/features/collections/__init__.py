"""Whole collections: their elements in memory, their comparison with other replicas, and waits for them."""

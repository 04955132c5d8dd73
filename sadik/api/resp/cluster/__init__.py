"""The port for Redis Cluster clients, and its slot map."""

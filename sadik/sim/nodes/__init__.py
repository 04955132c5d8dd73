"""Simulated ``sadik-node`` processes and their clusters, and probes that look inside them."""

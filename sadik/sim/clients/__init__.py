"""Simulated clients: their requests, their connections, and how they classify replies."""

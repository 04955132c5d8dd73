"""Handlers of streams and their consumer groups."""

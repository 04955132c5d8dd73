"""Runs commands: admission, routing, forwarding, ordering and the transaction loop."""

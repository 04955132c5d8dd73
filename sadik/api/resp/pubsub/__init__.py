"""Messages that the node pushes to clients: Pub/Sub, invalidations and MONITOR."""

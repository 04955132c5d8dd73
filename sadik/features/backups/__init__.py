"""A node's part in backups: checkpoints of its files, and restores of version sets."""

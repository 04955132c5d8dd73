"""Anti-entropy with Merkle trees (Dynamo 4.7). Start at ``rounds.py``."""

"""Quorums: their sizes (R and W), the replicas that form them, and the staleness that they allow."""

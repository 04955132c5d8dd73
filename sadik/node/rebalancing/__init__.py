"""Rebalancing: moves partitions between nodes after a layout change. Read ``moves.py`` first."""

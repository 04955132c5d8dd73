"""Rebalancing: moves partitions between nodes after a layout change. Read ``service.py`` first."""

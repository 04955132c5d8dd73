"""Moves of partitions between nodes after a change of the layout. Read ``moves.py`` first."""

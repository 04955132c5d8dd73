"""Takeover (coordinator failover): changes a key's coordinator without losing the order of its updates.

Another replica can take a key over at any moment, and of two acknowledged updates one always sees the other.
Read ``agreement.py`` first, which has the protocol. Decision 27 has the proof.
"""

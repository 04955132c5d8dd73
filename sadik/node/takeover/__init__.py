"""Takeover: another replica coordinates a key at any moment, and no two acknowledged updates miss each other.

Read ``agreement.py`` first, which has the rules. Decision 27 has the proof.
"""

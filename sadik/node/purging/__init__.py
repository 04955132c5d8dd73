"""Tombstone purging: decides when tombstones may be removed without resurrecting deleted values.

The connected members run a proof (read ``leader.py`` first). If none succeeds, tombstones are purged by age
(``horizon.py``). ``node/garbage_collection`` does the removal.
"""

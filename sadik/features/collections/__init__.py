"""Whole collections: their cache, quorum reads, garbage collection, and blocking pops.

Each element is a record of its own. The key's record holds a *head*, which gives the collection's kind and
expiry. A delete, overwrite or expiry of the key *ends* the collection by raising the key's *clear timestamp*
(``cleared_at``), which hides all elements up to that timestamp. ``kernels/reference/typed.py`` has the rules.

An element's digest shares its first half with the key's digest, so a collection is one range of digests.
"""

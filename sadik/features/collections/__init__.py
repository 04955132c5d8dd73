"""Whole collections: their cache, quorum reads, garbage collection, and blocking pops.

Each element is a record of its own. The key's record holds a *head*, which gives the collection's kind and
expiry. A delete, overwrite or expiry of the key *ends* the collection by raising the key's *clear timestamp*
(``cleared_at``), which hides all elements up to that timestamp. ``kernels/reference/typed.py`` has the rules.

An element's digest shares its first half with the key's digest, so a collection is one range of digests.

collection_cache.py     the in-memory index of each collection in use
element_search.py       finds a live element without that cache
preloading.py           loads large collections into that cache in advance
quorum_reads.py         reads a whole collection from R replicas
read_quorum.py          counts the responses to such a read
comparison.py           its first attempt, with fingerprints and deltas
replica_clocks.py       reads the replicas' clocks before a large delete
remote_copies.py        the data that a transaction has fetched from other nodes
used_elements.py        a transaction's state for the elements of one key
collector.py            garbage collection, which uses the next four modules
pruning.py              prunes the version set of one element
hidden_elements.py      removes the elements of deleted and expired collections
expiry_confirmation.py  confirms an expiry with the other replicas before that removal
revival.py              recreates a collection whose elements are newer than its delete
wakeups.py              wakes the clients of blocking commands
watch_marks.py          the version numbers that WATCH compares
watch_guards.py         the leases on watched keys during an EXEC
local.py                holds the cache, the marks and the guards
stream_records.py       the encoding of streams and consumer groups
"""

"""The local replica: this node's records, the batches and transactions on them, and their Merkle trees.

Start with ``batch_store.py``. A *record* is a key, or one element of a collection, and stores one *version
set*: its sibling values and a vector clock. Each value is identified by a *dot*, which is an actor ID and a
hybrid logical timestamp. A *space* is the number under which the engine stores a bucket's records between two
flushes.
"""

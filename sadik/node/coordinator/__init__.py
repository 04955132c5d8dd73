"""The coordinator: it routes operations to their replicas, and waits for their quorums (Dynamo 4.5).

Start with ``batches.py``, and continue with ``quorum_tracker.py``. The files share these terms:

- A *batch* holds the operations of one turn in columns (``kernels/reference/batch.py``). A ``PendingBatch``
  is the coordinator's state for one batch.
- A *run* is the consecutive operations of a batch that one client, or one forwarding node, has sent. A run is
  answered as a whole, once each of its operations is *decided*: it has succeeded or failed.
- A *share* is the part of a batch that goes to one node in one message. Parameters named ``index`` that have
  the type ``bytes`` list such operations as packed int32 indices.
- An *address* identifies one record: a key, or one element of a collection. It has a *name* (bucket, key and
  element) and a 16-byte *digest*. Each record stores one version set, which is often just called ``set``.
- A *blind write* does not depend on the old value. An *update* is a read-modify-write.
- A *ticket* identifies a write of the storage engine, so that a caller can wait for its fsync.
- The status AGAIN means that the fast path has not completed an operation. The caller retries it on the *slow
  path*, normally in a command handler.
"""

"""Sadik: an eventually consistent, leaderless key-value store after the Dynamo paper.

The parts that are libraries of their own: ``sadik.hashing`` (ring, Merkle tree, digests), ``sadik.causality``
(vector clocks, version sets) and ``sadik.storage`` (the log engine). None of them imports a server.
"""

import os as _os

__version__ = "0.6.0"

if _os.environ.get("SADIK_KERNELS", "native") != "native":
    from sadik.sources import prefer_sources

    prefer_sources()

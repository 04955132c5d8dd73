"""The Dynamo core: quorum replication, repair, rebalancing and tombstone purging, without any Redis command.

Start reading at ``coordinator/embedded/coordinator.py``, which has get and put. ``node.py`` connects the
services.
"""

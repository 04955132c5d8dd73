"""Support for multi-process nodes, which operators see as single nodes.

Each process is a member of the cluster, with its own data directory. The first process has the node's name.
"""

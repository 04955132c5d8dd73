"""Quorum reads: merging the replies of replicas, read repair and prefetching."""

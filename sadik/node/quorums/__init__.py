"""The quorums of requests: their sizes, their replicas, and the staleness that they allow."""

"""The replica side of the quorum protocol: it serves the reads and writes of other coordinators."""

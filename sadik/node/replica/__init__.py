"""The replica side of reads and writes."""

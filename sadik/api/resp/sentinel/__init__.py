"""Emulates Redis Sentinel, so that Sentinel clients fail over between nodes."""

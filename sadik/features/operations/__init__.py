"""Operator commands, bucket changes and status documents."""

"""Scenarios: text files with commands, faults and the expected output."""

"""Turns the input of all connections into batches, and hands other commands to the executor."""

"""Seeded runs of ``sadik sim run``: a profile generates a plan, and ``checkers/`` verify the history."""

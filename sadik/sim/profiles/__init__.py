"""Seeded runs of ``sadik sim run``: a profile gives a plan, and ``checkers/`` judges its history."""

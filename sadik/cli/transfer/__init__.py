"""``sadik export`` and ``import``."""

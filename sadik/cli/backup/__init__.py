"""``sadik backup``, ``verify`` and ``restore``."""

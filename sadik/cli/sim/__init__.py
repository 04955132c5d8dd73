"""``sadik sim``, ``study`` and ``check``."""

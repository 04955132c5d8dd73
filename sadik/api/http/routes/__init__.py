"""The handlers of the routes, except those for values, which are in ``application.py``."""

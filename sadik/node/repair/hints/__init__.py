"""Hinted handoff (Dynamo 4.6). Start at ``handoff.py``."""

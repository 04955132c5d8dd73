"""The features on top of the Dynamo core. They attach through ``node/hooks.py``."""

"""The Dynamo core. Start reading at ``coordinator/embedded/coordinator.py``; ``node.py`` connects the
services.
"""

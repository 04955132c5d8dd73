"""The Dynamo core. Start reading at ``coordinator/coordinator.py``; ``node.py`` connects the services."""

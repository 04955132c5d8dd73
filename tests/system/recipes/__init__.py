"""The operator recipes of the manual, run on real nodes with TLS, a secret and users."""

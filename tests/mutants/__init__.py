"""Plants known bugs in the shipped code, one at a time, to check that tests and checkers notice them.

A *mutant* (``mutant.py``) is a context manager that replaces a part of the code with a faulty one. Some bugs
come from Riak, Cassandra or Scylla, and others are likely mistakes in this code. ``catalogue.py`` lists all
mutants, and explains each historic bug that has none. ``claims.py`` runs tests against a mutant, and
``hunt.py`` runs simulator seeds until a checker notices it.

``make mutants`` hunts all mutants, and the tests hunt those that are found quickly. ``mutations.py`` makes
small random changes instead.
"""

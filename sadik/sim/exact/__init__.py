"""Clients, faults and checks for a run's optional strongly consistent bucket.

steps.py      the requests of clients, and their replies
drawing.py    draws steps and faults from a seed
client.py     sends the steps
model.py      what each command does on a single server
oversight.py  runs the clients, and inspects the replicas
"""

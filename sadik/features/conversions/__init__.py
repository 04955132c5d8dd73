"""Conversions: changes that give the keys of a bucket other digests or another protocol, and its removal.

driver.py       the node that takes all members through the phases
participant.py  a member's steps, and its staged copy of the bucket
sender.py       how a replica sends its pages, and follows with the records that change
exact_form.py   the records of a plain bucket as an exact bucket stores them
"""

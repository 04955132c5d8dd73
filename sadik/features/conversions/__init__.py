"""Conversions: online changes of a bucket's key placement or consistency mode, and its removal.

driver.py       the node that takes all members through the phases; start here
service.py      starts and cancels conversions, and recovers them after a failure
participant.py  a member's steps, and its staged copy of the bucket
sender.py       how a replica sends its pages, and then the records that change
messages.py     the payloads of CONVERT calls
strong_form.py  how eventually consistent records are rewritten for a strongly consistent bucket
late_writes.py  how a member that missed a conversion saves the writes that only it has
"""

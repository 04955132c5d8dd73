"""Decides when deletes may be forgotten: by a proof of all members, or else by their age."""

"""Decides when deletes may be forgotten: by a proof of the connected members, or else by their age."""

"""The handlers of the commands on keys, and the table that lists them."""

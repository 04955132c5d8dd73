"""Writers of the event log and the history of a run, and the text that describes both."""

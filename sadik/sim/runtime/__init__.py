"""The simulated environment of a process: event loop, clocks, network and disk."""

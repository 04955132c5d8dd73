"""The simulated outside world of a process: event loop, clocks, network and disk."""

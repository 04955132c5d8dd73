"""HTTP itself: connections, paths, bodies, limits, preconditions and errors."""

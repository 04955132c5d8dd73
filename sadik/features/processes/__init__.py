"""The parts of a node that know of its several processes."""

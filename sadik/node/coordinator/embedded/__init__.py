"""The entry points of embedded nodes, which turn single gets and puts into batches."""

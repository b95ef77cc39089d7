"""Very many watchers on observers, each of which has to be told everything once, under faults."""

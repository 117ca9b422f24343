"""A broker's threads and event loops in one process."""

"""Run a sliced query to its end."""


def finish(scan):
    while True:
        try:
            next(scan)
        except StopIteration as finished:
            return finished.value

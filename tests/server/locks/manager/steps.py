"""Steps that several tests of the lock manager share."""


def take(harness, client, owner, keys=b"k", **options):
    """Acquire, expect only this grant, and return its fencing token."""
    harness.want(client, owner, keys, **options)
    assert replies(harness, client) in ([f"G{owner}"], [f"P{owner}"], [f"Y{owner}"])
    return harness.table.next_token - 1


def release(harness, client, token, key=b"k"):
    """Release, and return the other replies that follow."""
    harness.release(client, token, key)
    found = replies(harness, client)
    found.remove(f"R{token}")
    return found


def replies(harness, client):
    harness.drain()
    return harness.take_replies(client)

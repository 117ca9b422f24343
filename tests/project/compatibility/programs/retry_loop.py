"""A deploy script tries a key again and again, and reports whom it is waiting for."""

from ticketing import LockTimeout, TicketBroker

broker, colleague = TicketBroker.from_config(), TicketBroker.from_config()


def deploy(tries):
    """Return whether the deploy ran, and the notes of those who blocked it."""
    blockers = set()
    for _ in range(tries):
        try:
            with broker.lock("deploy", wait=0):
                return True, blockers
        except LockTimeout as error:
            if error.state:
                blockers.add(error.state.holders[0].note)
    return False, blockers


broker.wait_ready_sync(30)
for job in ("migration", "backup", "reindex", "rollback"):
    with colleague.lock("deploy", note=job):
        result = deploy(tries=10)
        assert result == (False, {job}), f"{result} during the {job}"
assert deploy(tries=1) == (True, set())

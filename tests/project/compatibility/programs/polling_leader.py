"""A blocking leader pauses between its rounds, and locks an order in each. A deploy is no failure."""

import threading

from ticketing import BrokerClosed, TicketBroker

broker = TicketBroker.from_config()
deploy = threading.Thread(target=broker.drain_sync, args=[30])


def send_reminders(_ticket, stop):
    while True:
        with broker.lock("order/17"):
            pass
        deploy.start()
        if stop.wait(60):  # A lock that the drain refuses is a failure: see the upgrade step.
            return


try:
    broker.lead_sync("reminders", send_reminders)
except BrokerClosed as closed:
    if closed.__cause__ is not None:
        raise
else:
    raise AssertionError("the election ended without the deploy")
deploy.join()

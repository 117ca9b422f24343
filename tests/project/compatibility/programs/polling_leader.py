"""A blocking leader pauses between its rounds, and locks an order in each. A deploy is no failure."""

import threading

from ticketing import BrokerClosed, TicketBroker

broker = TicketBroker.from_config()
deploy = threading.Thread(target=broker.drain_sync, args=[30])


def send_reminders(_ticket, stop):
    deploy.start()
    while True:
        stop.wait(60)
        with broker.lock("order/17"):
            pass


try:
    broker.lead_sync("reminders", send_reminders)
except BrokerClosed as closed:
    if closed.__cause__ is not None:
        raise
else:
    raise AssertionError("the election ended without the deploy")
deploy.join()

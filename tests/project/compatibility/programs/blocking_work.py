"""Threads book transfers with a blocking driver, behind an audit that outlasts its lease."""

import time
from concurrent.futures import ThreadPoolExecutor

from ticketing import TicketBroker

broker = TicketBroker.from_config()
balances = [0, 0]


@broker.lock("account/{account}", wait=60)
def deposit(account):
    balance = balances[account]
    time.sleep(0.002)
    balances[account] = balance + 1


with ThreadPoolExecutor(32) as pool:
    with broker.lock("account/0", lease=3):
        deposits = pool.map(deposit, [0, 1] * 100)
        time.sleep(3.5)
        assert balances[0] == 0
    list(deposits)
assert balances == [100, 100]

"""Payment providers with the rules of Stripe's and Adyen's references.

`request` is the provider's side. `call` is a shop's `call_provider`, which follows the manual's rules.
"""

import re
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple
from uuid import uuid4

from tests.support.source_tree import PROJECT

_RULES = (PROJECT / "docs/guides/sell/payment-provider.md").read_text()
(_KEY,) = re.findall(r"`([^`]+)`\s+as\s+its\s+idempotency\s+key", _RULES)
_RESULTS = {"capture": "captured", "void": "voided"}


class ProviderError(Exception):
    """An HTTP status other than 200."""


@dataclass
class Payment:
    order: str
    state: str


class Webhook(NamedTuple):
    action: str
    order: str
    payment: str


def _key(action, order):
    return eval(_KEY, {"sha256": sha256, "action": action, "order": order})


class _Provider:
    """It refuses the card of the order "refused", and finds a payment only by its own id."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.payments, self.webhooks, self._responses = {}, [], {}
        self.failing = {}
        """The actions that get a 500, and whether each takes effect anyway."""

    def money(self, order):
        return [payment.state for payment in self.payments.values() if payment.order == order]

    def request(self, action, subject, key=None, *, manual_capture=False):
        key = key or uuid4().hex
        if len(key) > self.longest_key:
            raise ProviderError(400)
        if key not in self._responses:
            if self.failing.get(action, True):
                self._responses[key] = (
                    self._authorize(subject, manual_capture)
                    if action == "authorize"
                    else self._end(action, subject)
                )
            if action in self.failing and self.replays_500:
                self._responses[key] = 500, None
        status, body = (500, None) if action in self.failing else self._responses[key]
        if status != 200:
            raise ProviderError(status)
        return body

    def _authorize(self, order, manual_capture):
        if order == "refused":
            return 200, None
        self.payments[payment := uuid4().hex] = Payment(order, "reserved" if manual_capture else "captured")
        self.webhooks.append(Webhook("authorize", order, payment))
        return 200, payment

    def _end(self, action, payment):
        if self.payments[payment].state != "reserved":
            return 400, None
        self.payments[payment].state = _RESULTS[action]
        return 200, None

    def call(self, action, order, payment):
        if action == "authorize":
            return self.request(action, order, _key(action, order), manual_capture=True)
        return self._call_end(action, payment, _key(action, order))


class Stripe(_Provider):
    longest_key, replays_500 = 255, True

    def _call_end(self, action, payment, _key):
        try:
            self.request(action, payment)
        except ProviderError:
            if self.payments[payment].state != _RESULTS[action]:
                raise
        return True


class Adyen(_Provider):
    longest_key, replays_500 = 64, False

    def _end(self, action, payment):
        if super()._end(action, payment)[0] == 200:
            self.webhooks.append(Webhook(action, self.payments[payment].order, payment))
        return 200, "received"

    def _call_end(self, action, payment, key):
        self.request(action, payment, key)
        return False

"""A client of the service in shop.py, which calls through the HTTP gateways while their pods and those of the replicas are replaced."""

import threading
from itertools import groupby, pairwise

from system import log

from chart import call, gateway_address

PRICE = 100


class Customer(threading.Thread):
    """Pays until it is told to finish. Every call must succeed."""

    def __init__(self):
        super().__init__(daemon=True)
        self._totals = [call(gateway_address(), "total")]
        self._is_done = threading.Event()

    def run(self):
        while not self._is_done.wait(2):
            self._pay()

    def _pay(self):
        self._totals.append(call(gateway_address(), "charge", cents=PRICE, payer={"name": "ada"}))

    def finish(self):
        """What the payments have added to the total, in order and without repetitions."""
        assert self.is_alive(), "a call has failed"
        self._is_done.set()
        self.join()
        self._pay()
        self._pay()
        assert call(gateway_address(), "total") == self._totals[-1]
        log(f"the total is {self._totals[-1]} after {len(self._totals) - 1} payments")
        return [cents for cents, _ in groupby(after - before for before, after in pairwise(self._totals))]

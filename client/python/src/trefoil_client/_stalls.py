"""Measures the time in which an event loop was too busy to send requests or to read answers."""

import asyncio
import math
from time import monotonic

TICK_S = 0.05
# A tick that is later than this shows a stall.
LATENESS_S_MAX = 0.05


class Stalls:
    """Keeps a timer running while requests are in progress, and adds up its delays."""

    def __init__(self) -> None:
        self._requests = 0
        self._total_s = 0.0
        self._late_at = math.inf

    def __enter__(self) -> None:
        self._requests += 1
        if self._late_at == math.inf:
            self._start_timer()

    def __exit__(self, *_: object) -> None:
        self._requests -= 1

    def total_s(self, now: float) -> float:
        """The length of all stalls so far, including the current one."""
        return self._total_s + now - self._late_at if now > self._late_at else self._total_s

    def _start_timer(self) -> None:
        self._late_at = monotonic() + TICK_S + LATENESS_S_MAX
        asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._total_s = self.total_s(monotonic())
        self._late_at = math.inf
        if self._requests:
            self._start_timer()

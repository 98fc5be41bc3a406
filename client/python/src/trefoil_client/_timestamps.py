"""The timestamps that a client gives its writes; see docs/decisions/0168-clients-follow-the-clusters-time.md."""

import threading

# How far a timestamp may be ahead of the cluster's time, and still be continued.
LEAD_US_MAX = 500_000
# How far the clock is assumed to lag until a node has answered.
FIRST_LAG_US = 60_000_000


def cluster_time(wall_us: int, catch_up_end_us: int) -> int:
    """The wall clock on the scale of the cluster's timestamps, which run ahead of it during a catch-up."""
    return wall_us + max(0, catch_up_end_us - wall_us) // 2


class Timestamps:
    def __init__(self) -> None:
        # The highest credible HLC timestamp in any response.
        self.observed = 0
        # The highest HLC timestamp of an acknowledged write. Replicas have checked it against their clocks.
        self._written = 0
        # How far the clock is behind the cluster. Any answer can lower it, but only a write can raise it.
        self._lag = FIRST_LAG_US
        self._last = 0
        self._lock = threading.Lock()

    def next(self, now_us: int) -> int:
        """Later than `observed`, and than the previous one unless that came from a clock that was ahead."""
        with self._lock:
            if not self._is_credible(self.observed, now_us):
                self.observed = self._written

            lowest = max(now_us, self.observed + 1)
            self._last = self._last + 1 if lowest <= self._last <= lowest + LEAD_US_MAX else lowest
            return self._last

    def observe(self, now_us: int, stamp: int, timestamp_us: int) -> None:
        """Takes the two times of a response. `timestamp_us` is 0 unless it acknowledges a write."""
        if not stamp:
            return

        lag = max(0, stamp - now_us)
        with self._lock:
            if timestamp_us:
                self._written = max(self._written, stamp)
                self._lag = lag
                # The node may have raised the timestamp above that of a conditional write.
                if self._last < timestamp_us <= stamp + LEAD_US_MAX:
                    self._last = timestamp_us
            else:
                self._lag = min(self._lag, lag)

            if self._is_credible(stamp, now_us):
                self.observed = max(self.observed, stamp)

    def _is_credible(self, stamp: int, now_us: int) -> bool:
        return stamp <= max(now_us + self._lag, self._written) + LEAD_US_MAX

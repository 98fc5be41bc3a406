"""The state that all requests of a client share."""

import os
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Any

from ._channels import Channels
from ._discovery import Discovery
from ._options import LEVELS, ConnectOptions, Profile, check_names, choice, seconds
from ._stalls import Stalls
from ._statements import StatementCache
from ._timestamps import Timestamps
from .errors import ConfigurationError, InvalidRequestError

DEFAULTS = {"consistency": "LOCAL_QUORUM", "serial_consistency": "SERIAL", "timeout": 15}
ATTEMPT_TIMEOUT_S = 3
# By default an attempt has at least this share of its request's timeout, so that a slow read can be given more time.
ATTEMPT_SHARE = 0.2
# This covers what two lost nodes had in flight.
BUDGET_RETRIES_MAX = 2048

# With one of these open, gRPC cannot prepare for a fork, and a child would share its poller with the parent.
OPEN_SESSIONS: set[Session] = set()


class Budget:
    """Limits sustained retries to a tenth of the requests."""

    def __init__(self) -> None:
        self._tenths = 10 * BUDGET_RETRIES_MAX
        self._lock = threading.Lock()

    def deposit(self) -> None:
        if self._tenths < 10 * BUDGET_RETRIES_MAX:
            with self._lock:
                self._tenths += 1

    def withdraw(self) -> bool:
        with self._lock:
            if self._tenths < 10:
                return False
            self._tenths -= 10
            return True


class Session:
    def __init__(self, endpoints: str | Iterable[str], options: ConnectOptions, new_event: Callable[[], Any]) -> None:
        check_names(options, ConnectOptions.__optional_keys__)
        try:
            choice("consistency", options.get("consistency", "LOCAL_QUORUM"), LEVELS)
            defaults = {name: options.get(name, default) for name, default in DEFAULTS.items()}
            self.profile = Profile(options.get("keyspace") or "", defaults)
            self.attempt_timeout = seconds("attempt_timeout", options.get("attempt_timeout", ATTEMPT_TIMEOUT_S))
        except InvalidRequestError as error:
            raise ConfigurationError(str(error)) from None

        self.attempt_share = 0 if "attempt_timeout" in options else ATTEMPT_SHARE
        self.channels = Channels(endpoints, options)
        # The time for a node's first routes.
        self.answer_s = max(self.attempt_timeout, ATTEMPT_TIMEOUT_S)
        self.discovery = Discovery(self.channels, options.get("region"), options.get("zone"), self.answer_s)
        self.statements = StatementCache()
        self.timestamps = Timestamps()
        self.budget = Budget()
        self.stalls = Stalls()
        # The change streams by their `id`. They close with the client.
        self.streams: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()

        # The Prepare calls in progress, and the class of the events that announce their results.
        self.preparing: dict[object, Any] = {}
        self.new_event = new_event
        self.is_closed = False
        self._pid = os.getpid()

        for other in OPEN_SESSIONS.copy():
            other.check_process()
        OPEN_SESSIONS.add(self)

    def check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ConfigurationError(
                "this process was forked while a client was open, which gRPC does not support; connect only in the "
                "workers, close the parent's client before the fork, or use the start method 'spawn'"
            )

    def close(self, close_connections: Callable[[], object]) -> None:
        """Does nothing after a fork, where the connections belong to the parent."""
        if os.getpid() == self._pid:
            self.is_closed = True
            self.discovery.stop()
            for reference in self.streams.valuerefs():
                if stream := reference():
                    stream.close()
            close_connections()
            self.discovery.join()
            OPEN_SESSIONS.discard(self)

"""Asks an address in the background whether it leads to the client's cluster, and to which region."""

import contextlib
import threading
from typing import Any

from ._channels import LOG, Channels
from ._cluster_check import first_routes
from ._failures import Failure


class Probe:
    """One question on a channel of its own. It sets `changed` when it is done."""

    def __init__(self, channels: Channels, address: str, timeout: float, changed: threading.Event) -> None:
        self.address = address
        # The region of the node that has answered, or empty.
        self.region = ""
        self.is_done = False

        self._channel: Any = None
        self._is_closed = False
        self._thread = threading.Thread(
            target=self._run, args=[channels, timeout, changed], name="trefoil-probe", daemon=True
        )
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        if self._channel:
            self._channel.close()
        self._thread.join()

    def _run(self, channels: Channels, timeout: float, changed: threading.Event) -> None:
        try:
            self._channel = channels.open(self.address)
            with contextlib.closing(self._channel):
                if self._is_closed:
                    return
                answer = first_routes(self._channel, channels, timeout)
            if isinstance(answer, Failure):
                raise answer.error()
            self.region = answer.region
        except Exception as error:
            # This includes a closed channel, and an address that the password must not be sent to.
            LOG.debug("the probe of %s failed: %s", self.address, error)
        finally:
            self.is_done = True
            changed.set()

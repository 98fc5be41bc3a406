"""Decides whether requests take a detour through the endpoints, as they must behind a forwarded port.

A thread probes the advertised addresses, so that no request waits for one that drops packets. It does so only if some
endpoint is not an advertised address: when the client connects, after a failure, and during a detour.
"""

import threading
from collections.abc import Callable
from time import monotonic

from ._channels import LOG, Channels
from ._probe import Probe
from ._routes import Detour, Node, Routes

# A round probes this many advertised addresses of the local region, and as many of the other regions.
PROBES_MAX = 8
# The first address usually answers within this time, and then no other is probed.
HEAD_START_S = 0.1
# A detour starts if no local address has answered within this time. A later answer ends it.
GRACE_S = 0.5
# The pause between a failure and the next round.
PAUSE_S = 0.5
# The pause between rounds during a detour that works.
DETOUR_PAUSE_S = 5


class Reachability:
    def __init__(
        self, channels: Channels, answer_s: float, routes: Callable[[], Routes], on_change: Callable[[], object]
    ) -> None:
        self.detour: Detour | None = None
        self.thread = threading.Thread(target=self._run, name="trefoil-reachability", daemon=True)

        self._channels = channels
        self._answer_s = answer_s
        self._routes = routes
        self._on_change = on_change
        # The endpoints that have answered since the detour started.
        self._endpoints: dict[str, Node] = {}

        self._decided = threading.Event()
        self._has_failure = threading.Event()
        self._probes_changed = threading.Event()
        self._stopped = threading.Event()

    def start(self, timeout: float) -> None:
        """Starts the thread, and waits for its first decision."""
        self.thread.start()
        self._decided.wait(timeout)

    def report_failure(self) -> None:
        """Asks for a round, because a connection has failed."""
        self._has_failure.set()

    def stop(self) -> None:
        for event in (self._stopped, self._decided, self._has_failure, self._probes_changed):
            event.set()

    def _run(self) -> None:
        has_failure = False
        is_due = True
        while not self._stopped.is_set():
            if is_due:
                self._run_round(has_failure)

            has_failure = self._has_failure.wait(DETOUR_PAUSE_S if self.detour else None)
            self._has_failure.clear()
            failed_at = monotonic()
            self._stopped.wait(PAUSE_S)
            is_due = bool(self.detour) or all(node.answered_at < failed_at for node in self._routes().local)

    def _run_round(self, has_failure: bool) -> None:
        probes: list[Probe] = []
        try:
            self._probe(probes, has_failure)
        except Exception as error:
            # The thread must outlive anything, such as a lack of threads.
            LOG.debug("cannot probe the advertised addresses: %r", error)

        self._decided.set()
        for probe in probes:
            probe.close()

    def _probe(self, probes: list[Probe], has_failure: bool) -> None:
        """Updates the detour as the answers arrive. The caller closes `probes`."""
        routes = self._routes()
        endpoints = [address for address in self._channels.endpoints if address not in routes.nodes]
        if not endpoints:
            self._end_detour()
            return

        local = routes.sample(PROBES_MAX, is_local=True)
        remote = routes.sample(PROBES_MAX, is_local=False)
        unknown = [address for address in endpoints if has_failure or address not in self._endpoints]
        grace_ends = monotonic() + GRACE_S

        self._probes_changed.clear()
        for address in local + remote + unknown:
            probes.append(Probe(self._channels, address, self._answer_s, self._probes_changed))
            if len(probes) == 1 and local:
                self._probes_changed.wait(HEAD_START_S)
                if probes[0].region:
                    break

        while True:
            self._probes_changed.clear()
            pending = {probe.address for probe in probes if not probe.is_done}
            regions = {probe.address: probe.region for probe in probes if probe.region}
            if self._stopped.is_set():
                return
            if not regions.keys().isdisjoint(local):
                self._end_detour()
                return

            grace_s = 0 if pending.isdisjoint(local) else grace_ends - monotonic()
            if grace_s <= 0:
                self._take_detour(routes, regions, pending)
            if not pending:
                return
            self._probes_changed.wait(grace_s if grace_s > 0 else None)

    def _take_detour(self, routes: Routes, regions: dict[str, str], pending: set[str]) -> None:
        """Needs an endpoint that has answered: if none does, the cluster is down rather than out of reach."""
        for address in regions.keys() - routes.nodes.keys():
            required = routes.region if regions[address] == routes.region else ""
            known = self._endpoints.get(address)
            if known is None or known.required_region != required:
                self._endpoints[address] = Node(address, required_region=required)
        if not self._endpoints:
            return

        local = [node for node in self._endpoints.values() if node.required_region]
        remote = [node for node in self._endpoints.values() if not node.required_region]
        remote += [node for address, node in routes.nodes.items() if address in regions]
        if not self.detour:
            LOG.info("no advertised address in the region %s answers; using %s", routes.region, list(self._endpoints))
        self.detour = Detour(local, remote)
        self._on_change()

        if local or pending.isdisjoint(self._channels.endpoints):
            self._decided.set()

    def _end_detour(self) -> None:
        if self.detour:
            LOG.info("using the advertised addresses again")
            self.detour = None
            self._endpoints.clear()
            self._on_change()

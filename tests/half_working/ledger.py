"""An open-loop load that records each request, and checks afterwards that no acknowledged write is lost."""

import random
import time
from contextlib import AbstractContextManager
from dataclasses import dataclass

import grpc
from cluster import Node
from node_client import PATIENCE_S, TIMEOUT_S
from periodic import every
from report import Result
from support.manual import until

REQUESTS_PER_S = 30
REQUESTS_PER_SCHEMA_CHANGE = 90
# A schema change also waits for the other nodes to apply it.
SCHEMA_TIMEOUT_S = 10
VALUE_BYTES = (100, 100, 100, 3000)
INSERT = "INSERT INTO soak.ledger (k, v) VALUES (?, ?)"
SELECT = "SELECT v FROM soak.ledger WHERE k = ?"


@dataclass
class Request:
    kind: str
    node: int
    started: float
    answer: grpc.Future
    key: bytes
    value: bytes = b""


def blobs(answer: grpc.Future) -> list[bytes]:
    return [row.values[0].blob for row in answer.result().rows]


class Ledger:
    """Each write has a partition of its own, so a read of an acknowledged write has one correct answer."""

    def __init__(self, coordinators: list[Node]) -> None:
        self.coordinators = coordinators
        self.requests: list[Request] = []
        self.acknowledged: list[Request] = []

    def load(self) -> AbstractContextManager[None]:
        return every(1 / REQUESTS_PER_S, self.send)

    def send(self) -> None:
        kind = random.choice(("read", "write", "conditional write"))
        if len(self.requests) % REQUESTS_PER_SCHEMA_CHANGE == 0:
            self.change_schema()
        elif kind == "read" and self.acknowledged:
            self.read(random.choice(self.acknowledged))
        else:
            self.write(random.choice(VALUE_BYTES), is_conditional=kind == "conditional write")

    def write(self, size: int, is_conditional: bool = False, level: str = "QUORUM", timeout: int = TIMEOUT_S) -> None:
        node = random.choice(self.coordinators)
        key = random.randbytes(16)
        value = random.randbytes(size)
        text = f"{INSERT} IF NOT EXISTS" if is_conditional else INSERT
        answer = node.client.execute(text, key, value, level=level, timeout=timeout)

        kind = "conditional write" if is_conditional else "write"
        request = Request(kind, node.number, time.monotonic(), answer, key, value)
        self.requests.append(request)
        answer.add_done_callback(lambda _: answer.exception() or self.acknowledged.append(request))

    def fill(self, values: int, size: int) -> None:
        """Writes one value after another. All must succeed."""
        for _ in range(values):
            self.write(size, level="LOCAL_QUORUM", timeout=PATIENCE_S)
            self.requests[-1].answer.result()

    def read(self, write: Request) -> None:
        node = random.choice(self.coordinators)
        answer = node.client.execute(SELECT, write.key, timeout=TIMEOUT_S)
        self.requests.append(Request("read", node.number, time.monotonic(), answer, write.key, write.value))

    def change_schema(self) -> None:
        index = len(self.requests) // REQUESTS_PER_SCHEMA_CHANGE
        node = self.coordinators[index % len(self.coordinators)]
        answer = node.client.execute(f"ALTER TABLE soak.altered ADD c{index} int", timeout=SCHEMA_TIMEOUT_S)
        self.requests.append(Request("schema change", node.number, time.monotonic(), answer, f"c{index}".encode()))

    def failures(self) -> list[Request]:
        """Waits for all answers."""
        return [request for request in self.requests if request.answer.exception()]

    def count(self, onset: float, result: Result) -> float:
        """Reports the failed requests. Returns the seconds from the onset to the start of the last one."""
        failures = self.failures()
        result.failed = f"{len(failures)} of {len(self.requests)}"
        for kind in sorted({request.kind for request in failures}):
            total = sum(request.kind == kind for request in self.requests)
            result.notes.append(f"{sum(request.kind == kind for request in failures)} of {total} {kind}s")
        for request in failures:
            error = f"{request.answer.code().name}: {request.answer.details()}"
            result.errors.append(f"{request.started - onset:.1f} s, {request.kind} on node {request.node}: {error}")
        return max([0, *(request.started - onset for request in failures)])

    def verify(self, result: Result, level: str = "QUORUM") -> None:
        client = self.coordinators[0].client
        succeeded = [request for request in self.requests if not request.answer.exception()]

        def columns() -> set[bytes]:
            return {column.name.encode() for column in client.execute("SELECT * FROM soak.altered").result().columns}

        # A schema change waits only for the nodes that its coordinator hears.
        added = {request.key for request in succeeded if request.kind == "schema change"}
        until("the node has every acknowledged schema change", lambda: added <= columns())

        wrong = []
        for request in succeeded:
            if request.kind == "schema change":
                continue
            if request.kind == "read":
                is_correct = blobs(request.answer) == [request.value]
            else:
                is_correct = blobs(client.execute(SELECT, request.key, level=level)) == [request.value]
            if not is_correct:
                wrong.append(f"{request.kind} of 0x{request.key.hex()}")
        result.require(not wrong, f"{len(wrong)} acknowledged writes were LOST or not read, first: {wrong[:3]}")

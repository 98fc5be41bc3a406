"""The WAN between Cassandra's regions: TCP proxies that delay and count the payload, as those of `trefoild dev` do.

Node N listens on 127.0.1.N and announces 127.0.3.N, where its proxy listens. The nodes of its own region bypass the
proxy once they know its local address. Until then, and when it dials itself, bytes are counted apart, undelayed.
"""

import asyncio
import contextlib
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Literal

from support.cql_cluster import must

# Together these bound the bytes in transit in one direction of one connection.
READ_BYTES, CHUNKS_IN_TRANSIT_MAX = 64 << 10, 4096

Route = Literal["wan", "region", "self"]


class Wan:
    def __init__(self, port: int, regions: dict[int, str], rtt_ms: int) -> None:
        """`regions` has the region of each node."""
        self.port, self.regions, self.delay_s = port, regions, rtt_ms / 2000
        # All nodes dial from the same address, so only the process tells the region of a connection.
        self.node_of_pid: dict[int, int] = {}
        self.bytes: Counter[Route] = Counter()

    @contextlib.contextmanager
    def running(self) -> Iterator[Wan]:
        with asyncio.Runner() as runner, contextlib.ExitStack() as stack:
            for node in self.regions:
                server = runner.run(asyncio.start_server(partial(self.serve, node), f"127.0.3.{node}", self.port))
                stack.callback(server.close)

            loop = runner.get_loop()
            thread = threading.Thread(target=loop.run_forever)
            thread.start()
            stack.callback(thread.join)
            stack.callback(loop.call_soon_threadsafe, loop.stop)
            yield self

    async def serve(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.CancelledError), contextlib.closing(writer):
            source, target = ("{}:{}".format(*writer.get_extra_info(end)) for end in ("peername", "sockname"))
            listed = await asyncio.to_thread(must, ["ss", "-Htnp", "src", source, "dst", target])
            if not (dialler := re.search(r"pid=(\d+)", listed)):
                return  # It has closed the connection already.
            other = self.node_of_pid[int(dialler[1])]
            route = "self" if other == node else "region" if self.regions[other] == self.regions[node] else "wan"

            node_reader, node_writer = await asyncio.open_connection(f"127.0.1.{node}", self.port)
            with contextlib.closing(node_writer):
                await asyncio.gather(self.carry(reader, node_writer, route), self.carry(node_reader, writer, route))

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, route: Route) -> None:
        """Carries one direction of a connection until its end."""
        chunks = asyncio.Queue(CHUNKS_IN_TRANSIT_MAX)

        async def receive() -> None:
            with contextlib.suppress(ConnectionError):
                while data := await reader.read(READ_BYTES):
                    await chunks.put((time.monotonic() + (self.delay_s if route == "wan" else 0), data))
            await chunks.put(None)

        receiving = asyncio.create_task(receive())
        try:
            while chunk := await chunks.get():
                due, data = chunk
                await asyncio.sleep(due - time.monotonic())
                writer.write(data)
                await writer.drain()
                self.bytes[route] += len(data)
            with contextlib.suppress(OSError):
                writer.write_eof()
        finally:
            receiving.cancel()

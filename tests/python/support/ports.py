"""Finds free ports for the servers that a test starts."""

import contextlib
import random
import socket


def free_ports(count):
    """The first of `count` consecutive ports that are free on 127.0.0.1, below the ephemeral range."""
    firsts = range(20_000, 30_000, count)
    for first in random.sample(firsts, min(100, len(firsts))):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for port in range(first, first + count):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first
    raise SystemExit("no free ports")

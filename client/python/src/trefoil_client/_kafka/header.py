"""The header `trefoil` of each message, from which a lost state file is rebuilt.

It is `ORIGIN:VNODE:PARTITION:ROW`, where the origin is a hash of the table's name, key types and number of vnodes, and
of the format. The last two are the ordered keys in hexadecimal.
"""

import hashlib

from .state import RowId

NAME = "trefoil"
# The header's name and fixed parts, and the framing of a batch with one message.
OVERHEAD_BYTES = 160


class Header:
    def __init__(self, origin: str) -> None:
        self._origin = hashlib.blake2b(origin.encode(), digest_size=4).hexdigest()
        self._prefix = f"{self._origin}:".encode()

    def encode(self, row: RowId) -> str:
        return f"{self._origin}:{row.vnode}:{row.partition.hex()}:{row.row.hex()}"

    def vnode(self, text: bytes) -> int | None:
        """A faster `decode`, with which a part passes over the messages of the others."""
        vnode = text[len(self._prefix) :].partition(b":")[0]
        return int(vnode) if text.startswith(self._prefix) and vnode.isdigit() and len(vnode) < 10 else None

    def decode(self, text: bytes) -> RowId | None:
        """None unless an export of the same origin wrote it."""
        try:
            origin, vnode, partition, row = text.decode().split(":")
            return RowId(int(vnode), bytes.fromhex(partition), bytes.fromhex(row)) if origin == self._origin else None
        except ValueError:
            return None


def overhead_bytes(row: RowId) -> int:
    """What a message takes besides its key and value."""
    return OVERHEAD_BYTES + 2 * (len(row.partition) + len(row.row))

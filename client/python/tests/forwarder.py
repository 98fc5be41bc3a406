"""A forwarded port on loopback, like that of `ssh -L`."""

import contextlib
import socket
import threading

from trefoil_client._channels import split_address


class Forwarder:
    """Relays to `target`. Without one it accepts and never answers, which a client sees as dropped packets."""

    def __init__(self, target=None):
        self.target = target
        self._lock = threading.Lock()
        self._sockets = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def restart(self, target):
        """Breaks all connections, and relays the new ones to `target`."""
        with self._lock:
            self.target = target
            for connection in self._sockets:
                shut_down(connection)
                connection.close()
            self._sockets.clear()

    def close(self):
        shut_down(self._listener)
        self._listener.close()
        self.restart(None)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                self._connect(self._listener.accept()[0])

    def _connect(self, near):
        with self._lock:
            self._sockets.append(near)
            if self.target is None:
                return

            try:
                far = socket.create_connection(split_address(self.target))
            except OSError:
                shut_down(near)
                return
            self._sockets.append(far)
            for source, sink in ((near, far), (far, near)):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=relay, args=[source.dup(), sink.dup()], daemon=True).start()


def relay(source, sink):
    with source, sink:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
        shut_down(sink)


def shut_down(connection):
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)

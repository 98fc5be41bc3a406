"""Explains a failed first call whose cause is a setting, so that connecting fails at once."""

import contextlib
import re
import socket
import ssl
from pathlib import Path

from grpc import StatusCode

from ._channels import Channels, split_address
from ._failures import Failure
from .errors import AuthenticationError, ConfigurationError, Error

PROBE_S = 1
# The HTTP/2 preface and an empty SETTINGS frame.
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
TLS_ALERT = b"\x15\x03"
ADVICE = "use a node's gRPC port (9440 by default)"


def diagnose(address: str, channels: Channels, failure: Failure) -> Error | None:
    """The error that waiting will not cure, if there is one."""
    if failure.code is StatusCode.UNIMPLEMENTED:
        kind = "an HTTP port" if "404" in failure.reason else "a peer port"
        return ConfigurationError(f"{address} is {kind}; {ADVICE}")
    if failure.code is StatusCode.INVALID_ARGUMENT:
        return ConfigurationError(f"{address}: {failure.reason}")
    if failure.is_answer:
        return None if failure.is_transient else failure.error(f"{address}: ")

    if re.search("CERTIFICATE_VERIFY_FAILED|verification check|not in peer certificate", failure.reason, re.IGNORECASE):
        advice = "check ca.crt and the server name"
        return ConfigurationError(f"the certificate of {address} is not trusted; {advice}: {failure.reason}")

    prefix = _first_bytes(address)
    if channels.has_tls and prefix[3:] == b"\x04\0":
        return ConfigurationError(f"{address} does not use TLS; connect without `tls`")
    if prefix.startswith(TLS_ALERT):
        if not channels.has_tls:
            return ConfigurationError(f"{address} requires TLS; pass a directory with ca.crt as `tls`")
        prefix = _first_bytes(address, with_tls=True, directory=channels.directory)

    # gRPC reports an alert after the handshake as corrupted data.
    if prefix == TLS_ALERT or "TSI_DATA_CORRUPTED" in failure.reason:
        advice = "check that the cluster's CA issued it, that it has not expired, and that this is not a peer port"
        return AuthenticationError(f"{address} refused the client's certificate; {advice}")
    if prefix == b"HTTP/":
        return ConfigurationError(f"{address} is an HTTP port; {ADVICE}")
    if re.fullmatch(b"[\x83-\x85]...\0", prefix, re.DOTALL):
        return ConfigurationError(f"{address} is a CQL port, for Cassandra drivers; {ADVICE}")
    return None


def _first_bytes(address: str, with_tls: bool = False, directory: Path | None = None) -> bytes:
    """The start of the answer to the preface. It only chooses an error message, so the server is not verified."""
    try:
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection(split_address(address), PROBE_S))
            if with_tls:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
                if directory and (directory / "tls.crt").exists():
                    context.load_cert_chain(directory / "tls.crt", directory / "tls.key", password="")
                connection = stack.enter_context(context.wrap_socket(connection))

            # An alert can still be read after the server has closed the connection.
            with contextlib.suppress(OSError):
                connection.sendall(PREFACE)
            return connection.recv(5)
    except OSError as error:
        return TLS_ALERT if re.search(r"ALERT_\w*(CERTIFICATE|UNKNOWN_CA|DECRYPT)", str(error)) else b""

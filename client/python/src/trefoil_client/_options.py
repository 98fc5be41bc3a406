"""The keyword arguments of the public calls, and their validation."""

import os
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal, Protocol, TypedDict

import grpc

from . import _proto
from .errors import InvalidRequestError

TIMEOUT_S_MAX = 86_400

LEVELS = _proto.enum("Consistency", "CONSISTENCY_")
SERIAL_LEVELS = _proto.enum("SerialConsistency", "SERIAL_CONSISTENCY_")
BATCH_KINDS = {name.lower(): number for name, number in _proto.enum("StatementBatch.Kind", "KIND_").items()}
ALL_LEVELS = LEVELS | SERIAL_LEVELS


class Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class PydanticModel(Protocol):
    @property
    def model_extra(self) -> dict[str, Any] | None: ...


# Plain aliases, because applications pass them to `typing.get_args`, which does not see through `type`.
Values = Sequence[Any] | Mapping[str, Any] | Dataclass | PydanticModel
Consistency = Literal["ONE", "TWO", "THREE", "QUORUM", "ALL", "LOCAL_ONE", "LOCAL_QUORUM", "EACH_QUORUM"]
SerialConsistency = Literal["SERIAL", "LOCAL_SERIAL"]
BatchKind = Literal["logged", "unlogged", "counter"]


class Options(TypedDict, total=False):
    """The options of one request."""

    consistency: Consistency | SerialConsistency
    """A serial level makes a read linearizable."""
    serial_consistency: SerialConsistency
    """The level of a statement with an IF clause."""
    timeout: float
    """Seconds for all attempts of the request, or of one page."""
    timestamp_us: int | None
    """The timestamp of a write that you resend or backdate, in microseconds since 1970.

    The node checks it like one from the client's clock. For a time in the future, write USING TIMESTAMP.
    """
    page_rows: int | None
    """The most rows of a page."""
    paging_state: bytes | None
    """Continues after the page that returned this state."""
    unpaged: bool
    """Returns all rows at once, as ORDER BY with IN on the partition key requires."""
    trace: bool
    """Records a trace on the server."""


class ChangeOptions(TypedDict, total=False):
    """The options of a change stream."""

    view: Literal["rows", "mutations"]
    """The current row after each write, which is the default, or the write's cells."""
    cursor: bytes | Sequence[bytes] | None
    """Continues after the batch that had this cursor. After a change of `parts`, the cursors of all consumers."""
    skip_snapshot: bool
    """Without a cursor: delivers only the writes that begin after the first cursor has arrived."""
    part: int
    """This consumer's number, from 0."""
    parts: int
    """The number of consumers that divide the table."""
    consumer: str
    """The name in the status and the metrics; by default the role."""
    retry_timeout: float
    """Seconds for which failures are retried before the last one is raised; 300 by default."""
    history_only: bool
    """A batch's `gaps` replace all resets and snapshots.

    An audit trail or an outbox also needs `view="mutations"`: the default view skips overwritten and deleted values.
    """
    ordered_keys: bool
    """Sets each event's `ordered`."""


class ConnectOptions(TypedDict, total=False):
    """The settings of a client."""

    keyspace: str | None
    """The keyspace of table names that have none."""
    region: str | None
    """The only region that serves LOCAL levels; by default that of the first endpoint."""
    zone: str | None
    """The zone whose replicas are preferred."""
    consistency: Consistency
    """LOCAL_QUORUM by default."""
    serial_consistency: SerialConsistency
    """SERIAL by default."""
    timeout: float
    """Seconds for connecting, and for each request; 15 by default."""
    attempt_timeout: float
    """Seconds after which an idempotent request tries another node; by default a fifth of its timeout, at least 3."""
    tls: str | os.PathLike[str] | grpc.ChannelCredentials | None
    """gRPC's credentials, or a directory with ca.crt and optionally server-name, tls.crt and tls.key."""
    server_name: str | None
    """The name in the nodes' certificates; by default that in the file server-name, or else the host."""
    user: str | None
    password: str | None
    allow_plaintext_password: bool
    """Sends the password without TLS to other hosts than this one."""


def check_names(given: Mapping[str, Any], known: frozenset[str]) -> None:
    if not known.issuperset(given):
        raise TypeError(f"unknown option {min(given.keys() - known)}; the options are {', '.join(sorted(known))}")


def choice(option: str, value: str, numbers: dict[str, int]) -> int:
    if value not in numbers:
        raise InvalidRequestError(f"{option} must be one of {', '.join(numbers)}, not {value!r}")
    return numbers[value]


def seconds(option: str, value: float) -> float:
    if not isinstance(value, (int, float)) or not 0 < value <= TIMEOUT_S_MAX:
        raise InvalidRequestError(f"{option} must be above 0 and at most {TIMEOUT_S_MAX} seconds, not {value!r}")
    return value


class Profile:
    """Validated options, with the serialized fields of ExecuteRequest that follow from them."""

    def __init__(self, keyspace: str, options: Mapping[str, Any]) -> None:
        check_names(options, Options.__optional_keys__)
        self.keyspace = keyspace
        self.options = options
        self.timeout = seconds("timeout", options["timeout"])
        self.has_timestamp = options.get("timestamp_us") is not None

        level = options["consistency"]
        serial_level = options["serial_consistency"]
        message = _proto.ExecuteRequest(keyspace=keyspace, row_form=_proto.ROW_FORM_RAW)
        message.serial_consistency = choice("serial_consistency", serial_level, SERIAL_LEVELS)
        setattr(message, "consistency" if level in LEVELS else "serial_read", choice("consistency", level, ALL_LEVELS))
        self.is_local = "LOCAL" in level or "LOCAL" in serial_level

        for option in ("timestamp_us", "page_rows", "paging_state", "unpaged", "trace"):
            if (value := options.get(option)) is not None:
                try:
                    setattr(message, "default_timestamp_us" if option == "timestamp_us" else option, value)
                except (TypeError, ValueError) as error:
                    raise InvalidRequestError(f"invalid {option}: {error}") from None
        self.fields: bytes = message.SerializeToString()

    def override(self, options: Options) -> Profile:
        return Profile(self.keyspace, {**self.options, **options}) if options else self

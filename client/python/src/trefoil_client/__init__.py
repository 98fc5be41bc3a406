"""The Python client of Trefoil. Start with `connect` or `connect_async`; docs/python.md is the manual."""

from ._async_client import AsyncClient, AsyncResult, connect_async
from ._change_events import (
    ChangeBatch,
    ChangedCell,
    ChangeEvent,
    ChangeGap,
    ChangeKind,
    ChangeRange,
    ChangeSchema,
    OrderedKeys,
)
from ._changes import AsyncChangeStream, ChangeStream
from ._client import Client, Result, connect
from ._nested import nested_dict
from ._options import BatchKind, ChangeOptions, ConnectOptions, Consistency, Options, SerialConsistency, Values
from ._rows import Row
from .errors import (
    AuthenticationError,
    ConfigurationError,
    Error,
    InvalidRequestError,
    PermissionDeniedError,
    UnavailableError,
    UnknownOutcomeError,
)
from .values import EMPTY, UNSET, Date, Duration, Pairs, Time, Timestamp

__all__ = [
    "EMPTY", "UNSET", "AsyncChangeStream", "AsyncClient", "AsyncResult", "AuthenticationError", "BatchKind",
    "ChangeBatch", "ChangeEvent", "ChangeGap", "ChangeKind", "ChangeOptions", "ChangeRange", "ChangeSchema",
    "ChangeStream", "ChangedCell", "Client", "ConfigurationError", "ConnectOptions", "Consistency", "Date", "Duration",
    "Error", "InvalidRequestError", "Options", "OrderedKeys", "Pairs", "PermissionDeniedError", "Result", "Row",
    "SerialConsistency", "Time", "Timestamp", "UnavailableError", "UnknownOutcomeError", "Values", "connect",
    "connect_async", "nested_dict",
]  # fmt: skip

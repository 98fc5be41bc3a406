"""Descriptions of statements, the binding of their values, and their cache."""

import re
import threading
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any

from ._codecs import codec_of
from ._page import columns_of
from ._proto import Message, PrepareResponse
from ._rows import by_name, named_fields
from ._token import KEY_BYTES_MAX, token_of
from .errors import InvalidRequestError
from .values import EMPTY, UNSET

PREPARED_BYTES_MAX = 1 << 20
CACHED_STATEMENTS_MAX = 2000
CACHED_CHARACTERS_MAX = 16 << 20

FIRST_WORD = re.compile(r"(?:\s+|(?:--|//)[^\r\n]*|/\*.*?\*/)*([A-Za-z]*)", re.DOTALL)
# It gives up at anything that could start a literal or a comment.
TABLE = re.compile(r"""[^'"$/-]*?\b(?:FROM|INTO|UPDATE)\s+(?:\w+\.)?(\w+)\b(?!\s*\.)""", re.IGNORECASE)
PREPARED = {"SELECT", "INSERT", "UPDATE", "DELETE", "BEGIN"}
READS = {"SELECT", "DESCRIBE", "DESC", "LIST"}
KEYWORDS = PREPARED | READS | {"CREATE", "ALTER", "DROP", "TRUNCATE", "GRANT", "REVOKE", "USE"}

type Snapshot = tuple[Any, ...] | dict[str, Any]


def keyword(text: str) -> str:
    """The first word of a statement, or "CQL" if that is no keyword."""
    match = FIRST_WORD.match(text)
    return word if match and (word := match[1].upper()) in KEYWORDS else "CQL"


def snapshot(values: Any) -> Snapshot:
    """Copies the caller's values, which retries and later pages need again."""
    if type(values) not in (list, tuple):
        if (named := named_fields(values)) is not None:
            return dict(named)
        if isinstance(values, (str, bytes, bytearray)) or not isinstance(values, Sequence):
            found = type(values).__name__
            raise InvalidRequestError(f"the values must be a list, tuple, dict or dataclass, not {found}; use [value]")
    return tuple(values)


class Statement:
    """A statement as a PrepareResponse describes it."""

    def __init__(self, text: str, description: Message) -> None:
        self.text = text
        self.id: bytes = description.id
        self.keyspace: str = description.keyspace
        self.read_only: bool = description.read_only
        self.idempotent: bool = description.idempotent or description.read_only
        self.idempotent_with_id: bool = self.idempotent or description.idempotent_with_request_id
        self.columns = columns_of(description.columns)
        self.columns_id: bytes = description.columns_id

        # For spans only.
        match = TABLE.match(text) if self.id and keyword(text) != "BEGIN" else None
        self.table = match[1].lower() if match else ""

        self._names = [variable.name for variable in description.variables]
        self._distinct_names = dict.fromkeys(self._names)
        self._codecs = [codec_of(variable) for variable in description.variables]

        key = list(description.partition_key_indexes)
        self._key = key if all(self._codecs[index].canonical for index in key) else []

    def bind(self, values: Snapshot, target: Message) -> list[bytes | None]:
        """Fills an ExecuteRequest or a BatchedStatement, and returns the serialized values."""
        if values and not self.id:
            raise InvalidRequestError("only SELECT, INSERT, UPDATE, DELETE and BEGIN BATCH of up to 1 MiB take values")
        if isinstance(values, dict):
            values = self._in_order(values)
        if len(values) != len(self._names):
            raise InvalidRequestError(f"the statement has {len(self._names)} markers, but got {len(values)} values")

        target.prepared_id = self.id
        if not values:
            # No value can have a stale type, so the node may prepare the text by itself.
            target.text = self.text

        add = target.values.add
        serialized: list[bytes | None] = [None] * len(values)
        for index, value in enumerate(values):
            if value is None:
                add().null.SetInParent()
            elif value is UNSET:
                target.unset.append(index)
            else:
                try:
                    add().raw = serialized[index] = b"" if value is EMPTY else self._codecs[index].encode(value)
                except (TypeError, ValueError, OverflowError) as error:
                    raise InvalidRequestError(f"invalid value for {self._names[index]}: {error}") from None
        return serialized

    def token(self, serialized: list[bytes | None]) -> int | None:
        parts = [part for index in self._key if (part := serialized[index]) is not None and len(part) <= KEY_BYTES_MAX]
        return token_of(parts) if parts and len(parts) == len(self._key) else None

    def _in_order(self, values: dict[str, Any]) -> tuple[Any, ...]:
        try:
            matched = by_name(values, self._distinct_names, "marker")
            return tuple([matched[name] for name in self._names])
        except ValueError as error:
            raise InvalidRequestError(str(error)) from None
        except KeyError as error:
            raise InvalidRequestError(f"the marker {error.args[0]} has no value; pass one, None or UNSET") from None


def unprepared(text: str) -> Statement | None:
    """The description of a statement that is neither prepared nor cached. None for all others."""
    word = keyword(text)
    if word == "USE":
        raise InvalidRequestError("USE would affect all users of the client; pass `keyspace` to connect instead")

    try:
        is_prepared = len(text.encode()) <= PREPARED_BYTES_MAX and word in PREPARED
    except UnicodeError:
        raise InvalidRequestError("the statement is not valid UTF-8") from None
    return None if is_prepared else Statement(text, PrepareResponse(read_only=word in READS))


class StatementCache:
    """The most recently used statements, by their text."""

    def __init__(self) -> None:
        self._statements: OrderedDict[str, Statement] = OrderedDict()
        self._characters = 0
        self._lock = threading.Lock()

    def get(self, text: str) -> Statement | None:
        with self._lock:
            if statement := self._statements.get(text):
                self._statements.move_to_end(text)
            return statement

    def put(self, statement: Statement) -> None:
        with self._lock:
            if statement.text not in self._statements:
                self._characters += len(statement.text)
            self._statements[statement.text] = statement

            while len(self._statements) > CACHED_STATEMENTS_MAX or self._characters > CACHED_CHARACTERS_MAX:
                self._characters -= len(self._statements.popitem(last=False)[0])

    def remove(self, text: str) -> None:
        with self._lock:
            if self._statements.pop(text, None):
                self._characters -= len(text)

"""What the export needs of Kafka. producer.py implements it."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from .state import Record, RowId


class Place(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class Mark(NamedTuple):
    """A message's offset, and the epoch of the leader that appended it, if the broker reports that."""

    offset: int
    epoch: int | None


class Stored(NamedTuple):
    """A committed message."""

    place: Place
    mark: Mark
    id: RowId
    key: bytes
    value: bytes | None


class Survey(NamedTuple):
    """The topics that exist, and the offsets in the partitions of rows and static rows."""

    topic_ids: dict[str, str]
    offsets: dict[Place, range]
    tombstones_kept_s: float


class Traces(NamedTuple):
    """What earlier exports have left in Kafka. A string is empty if there is no such thing."""

    topic_id: str
    has_messages: bool
    claim: str
    # The last one of this part, which may not have been committed.
    receipt: str


class Sink(Protocol):
    """The topics of one export."""

    # It is valid after `prepare`.
    message_bytes_max: int

    def inspect(self) -> Traces:
        """Changes nothing, and fences nobody."""

    def prepare(self, origin: str, has_statics: bool) -> str:
        """Creates or checks the topics, and fences the predecessor. Returns their receipt, or "" if they have none."""

    def later_claim(self) -> str:
        """The newest claim that another process has committed since the last call or `prepare`, or ""."""

    def survey(self) -> Survey:
        """Fails if a topic is no longer compacted."""

    def read(self, offsets: Mapping[Place, range], vnodes: range) -> Iterator[Stored]:
        """The messages of these vnodes, in order for each partition. It fails at any that no part can have written."""

    def first_from(self, offsets: Mapping[Place, range]) -> dict[Place, tuple[Mark, bytes, bytes | None]]:
        """The mark, key and value of the first committed message in each range, whoever wrote it."""

    def deliver(self, records: Sequence[Record], receipt: str, claim: str) -> None:
        """Commits the messages, the receipt and the claim in one transaction."""

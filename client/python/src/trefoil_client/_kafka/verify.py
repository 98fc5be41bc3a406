"""Reads the topics back, to prove that they have what the state file says.

A receipt cannot prove that, because Kafka loses the messages of each partition separately. A check therefore reads all
that was appended since the last one, and compares this part's messages with those that it has sent. For the earlier
messages, two facts suffice: retention and DeleteRecords move a partition's start, and a lost tail includes the
*anchor*, this part's last message there. What a check cannot tell from damage counts as damage, which costs a rebuild.
"""

import time
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from .errors import ExportError
from .mirror import hash_of
from .sink import Mark, Place, Sink, Stored, Survey
from .state import State


class Position(NamedTuple):
    """The offsets of a partition that have been read back, and its anchor. Bytes are in hexadecimal."""

    start: int = 0
    end: int = 0
    # None if this part has no message there.
    anchor: int | None = None
    epoch: int | None = None
    key: str = ""
    # Empty for a tombstone.
    hash: str = ""


class Verifier:
    def __init__(self, state: State, sink: Sink, topic: str, vnodes: range) -> None:
        self._state = state
        self._sink = sink
        self._topic = topic
        self._vnodes = vnodes

    def rebuild(self) -> None:
        """Loads the topics into the cleared file."""
        survey = self._sink.survey()
        last: dict[Place, Stored] = {}
        self._state.load_topic((it.id, it.key, _digest(it.value)) for it in self._read(survey.offsets, last))
        self._advance(survey, last)

    def find_damage(self, is_running: bool) -> str | None:
        """How the topics differ from the file, whose outbox must be empty. Commits the new positions if they do not."""
        survey = self._sink.survey()
        if survey.topic_ids != self._state.progress.topic_ids:
            return "a topic was deleted or created again"

        positions = {place: self._position(place) for place in survey.offsets}
        for place, held in survey.offsets.items():
            if held.start > positions[place].start:
                return f"the oldest messages of the partition {place} were deleted"
            if held.stop < positions[place].end or held.start < positions[place].start:
                return f"the partition {place} has lost its newest messages"

        unread = {place: range(positions[place].end, held.stop) for place, held in survey.offsets.items()}
        absent_s = time.time() - self._state.progress.verified_at_s
        if not is_running and any(unread.values()) and absent_s > survey.tombstones_kept_s:
            return "it has messages from longer ago than delete.retention.ms, so tombstones may be gone"

        last: dict[Place, Stored] = {}
        comparison = self._state.compare_sent((it.key, _digest(it.value)) for it in self._read(unread, last))
        if comparison.unsent and is_running:
            # Otherwise the two would undo each other's messages for ever.
            raise ExportError(
                f"another process has written {comparison.unsent} of this part's rows to the topic {self._topic}; run "
                "exactly one exporter for each part, all with the same N in --part. The next start repairs the topic"
            )
        if comparison.unsent or comparison.differing:
            return f"{comparison.unsent + comparison.differing} keys have lost messages or were written by others"

        # This comes last, so that it also covers a loss during the read.
        if damaged := self._find_lost_anchor(survey, positions):
            return f"the partition {damaged} has lost its newest messages"

        self._advance(survey, last)
        self._state.clear_sent()
        self._state.commit()
        return None

    def _find_lost_anchor(self, survey: Survey, positions: Mapping[Place, Position]) -> Place | None:
        anchors = {place: at.anchor for place, at in positions.items() if at.anchor is not None}
        found = self._sink.first_from({place: range(at, survey.offsets[place].stop) for place, at in anchors.items()})
        for place in anchors:
            if place not in found or not self._is_intact(positions[place], *found[place]):
                return place
        return None

    def _is_intact(self, position: Position, mark: Mark, key: bytes, value: bytes | None) -> bool:
        """Judges by the first message from the anchor's offset on."""
        if mark.offset == position.anchor:
            return (mark.epoch, key.hex(), _hex(value)) == (position.epoch, position.key, position.hash)

        # Compaction removes tombstones and replaced values. What follows a loss has a later epoch.
        is_removable = not position.hash or self._state.has_sent(bytes.fromhex(position.key))
        return is_removable and mark.epoch is not None and mark.epoch == position.epoch

    def _read(self, offsets: Mapping[Place, range], last: dict[Place, Stored]) -> Iterator[Stored]:
        for message in self._sink.read(offsets, self._vnodes):
            last[message.place] = message
            yield message

    def _position(self, place: Place) -> Position:
        return Position(*self._state.progress.positions.get(str(place), ()))

    def _advance(self, survey: Survey, last: Mapping[Place, Stored]) -> None:
        progress = self._state.progress
        progress.topic_ids = survey.topic_ids
        progress.verified_at_s = time.time()
        for place, held in survey.offsets.items():
            position = self._position(place)._replace(start=held.start, end=held.stop)
            if message := last.get(place):
                position = Position(held.start, held.stop, *message.mark, message.key.hex(), _hex(message.value))
            progress.positions[str(place)] = list(position)


def _digest(value: bytes | None) -> bytes | None:
    return None if value is None else hash_of(value)


def _hex(value: bytes | None) -> str:
    return (_digest(value) or b"").hex()

"""What to export, and how."""

from collections.abc import Sequence
from dataclasses import dataclass

STATIC_SUFFIX = "-static"
RECEIPTS_SUFFIX = "-receipts"


@dataclass(frozen=True, kw_only=True)
class Settings:
    # With its keyspace.
    table: str
    topic: str
    format: str = "flat"
    # The columns besides the primary key, sorted; None for all.
    columns: Sequence[str] | None = None
    # From 0.
    part: int = 0
    parts: int = 1
    consumer: str = "kafka"
    skip_oversized: bool = False
    take_over: bool = False
    until_caught_up: bool = False

    @property
    def static_topic(self) -> str:
        return self.topic + STATIC_SUFFIX

    @property
    def receipts_topic(self) -> str:
        return self.topic + RECEIPTS_SUFFIX

    def vnodes(self, count: int) -> range:
        """Those of this part in a cluster that has `count`, as the nodes divide them."""
        return range(self.part * count // self.parts, (self.part + 1) * count // self.parts)

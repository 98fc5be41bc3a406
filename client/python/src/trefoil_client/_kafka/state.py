"""The SQLite file, with the cursor, a hash of each row in the topic, and the outbox of undelivered messages.

The three are committed together and only at a cursor, so the topic followed by the outbox always equals the rows.
Delivered messages stay in `sent`, as hashes, until they have been read back.
"""

import json
import os
import sqlite3
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from .errors import ExportError

APPLICATION_ID = int.from_bytes(b"TrKf", "big")
FORMAT_VERSION = 2
CACHE_KIB = 32 << 10
WAL_BYTES_KEPT = 64 << 20
# With less, a loss of power could leave the file behind the topic, and it would have to be rebuilt.
SYNCHRONOUS = "FULL"

# The `row` of a static row. Other rows never have an empty one, and no range contains it.
STATIC = b""
# The generation of a row that a range or partition deletion has marked.
DELETED = -1
# The hash of a row that is too large for a message, and so is not in the topic.
SKIPPED = b""

# A reset begins a generation. When its snapshot ends, the rows of earlier generations are no longer in the table.
# A row of over 1,000 bytes would take a further page of `rows`, so the cells of expiring rows have their own table.
TABLES = f"""
    PRAGMA application_id = {APPLICATION_ID};
    PRAGMA user_version = {FORMAT_VERSION};
    CREATE TABLE IF NOT EXISTS progress (json TEXT NOT NULL);
    CREATE TABLE snapshots (vnode INTEGER PRIMARY KEY, generation INTEGER NOT NULL);
    CREATE TABLE outbox (number INTEGER PRIMARY KEY, vnode, part, row, key, value, hash);
    CREATE TABLE sent (number INTEGER PRIMARY KEY, key, hash);
    CREATE TABLE cells (id INTEGER PRIMARY KEY, dump);
    CREATE TABLE rows (
        vnode, part, row, key, hash, generation, expires_at_s, cells, PRIMARY KEY (vnode, part, row)
    ) WITHOUT ROWID;
    CREATE INDEX deleted ON rows (generation) WHERE generation = {DELETED};
    CREATE INDEX expiring ON rows (expires_at_s) WHERE expires_at_s IS NOT NULL;
    CREATE INDEX skipped ON rows (hash) WHERE hash = x'';
    CREATE TRIGGER cells_deleted AFTER DELETE ON rows WHEN old.cells IS NOT NULL
        BEGIN DELETE FROM cells WHERE id = old.cells; END;
    CREATE TRIGGER cells_replaced AFTER UPDATE OF cells ON rows WHEN old.cells IS NOT NULL
        BEGIN DELETE FROM cells WHERE id = old.cells; END;
"""
# Version 1 never read the topic back, so it keeps only its progress, and its rows are rebuilt from the topic.
FROM_VERSION_1 = "DROP TABLE snapshots; DROP TABLE outbox; DROP TABLE rows;"
ONE_ROW = "vnode = ? AND part = ? AND row = ?"


class RowId(NamedTuple):
    """A row's vnode and ordered keys."""

    vnode: int
    partition: bytes
    row: bytes


class Record(NamedTuple):
    """A message of a topic. A tombstone has no value."""

    id: RowId
    key: bytes
    value: bytes | None


class Comparison(NamedTuple):
    """The numbers of keys in which the messages that were read back differ from those that were sent."""

    # Their last message is missing or is another one.
    differing: int
    unsent: int


@dataclass
class Progress:
    """All that the file has besides rows and messages. Bytes are in hexadecimal."""

    # The cluster, table, topic and part, which never change.
    owner: str = ""
    # What the ordered keys and the form of messages depend on.
    origin: str = ""
    region: str = ""
    cursor: str = ""
    # The ChangeSchema message and the option --columns, from which the values were built.
    schema: str = ""
    columns: list[str] | None = None
    generation: int = 0
    # A random name of the outbox's contents, and the receipt that Kafka had before any of them was delivered.
    outbox_id: str = ""
    receipt: str = ""
    # The ID of each topic, and the `Position` up to which each of its partitions has been read back.
    topic_ids: dict[str, str] = field(default_factory=dict)
    positions: dict[str, list[Any]] = field(default_factory=dict)
    verified_at_s: float = 0
    # The size limit with which rows were skipped.
    message_bytes_max: int = 0


class State:
    """The open file, which no other process can use meanwhile. Changes last only after `commit`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            # It has keys and values of the table.
            if not path.exists():
                os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o600))
        except OSError as error:
            raise ExportError(f"cannot create the state file {path}: {error.strerror}; check --state") from None

        self._db = sqlite3.connect(path, timeout=0)
        try:
            self._prepare()
            self.progress = self._load()
        except BaseException:
            self._db.close()
            raise

    def close(self) -> None:
        self._db.close()

    def commit(self) -> None:
        self._db.execute("REPLACE INTO progress (rowid, json) VALUES (1, ?)", [json.dumps(asdict(self.progress))])
        self._db.commit()

    def roll_back(self) -> None:
        self._db.rollback()
        self.progress = self._load()

    def clear(self) -> None:
        for table in ("cells", "rows", "snapshots", "outbox", "sent"):
            self._db.execute(f"DELETE FROM {table}")

    def load_topic(self, messages: Iterable[tuple[RowId, bytes, bytes | None]]) -> None:
        """Stores the row, key and hash of the last message of each key, unless that is a tombstone.

        After a key column was renamed, a row has messages under two keys, and Kafka keeps no order between them. If it
        has lost the tombstone, both are live. One is then deleted, and the snapshot corrects the choice.
        """
        self._db.execute("CREATE TEMP TABLE IF NOT EXISTS topic (key PRIMARY KEY, vnode, part, row, hash)")
        values = ((key, *row, digest) for row, key, digest in messages)
        self._db.executemany("REPLACE INTO topic VALUES (?, ?, ?, ?, ?)", values)

        live = "SELECT vnode, part, row, key, hash, 0, NULL, NULL FROM topic WHERE hash IS NOT NULL"
        self._db.execute(f"REPLACE INTO rows {live}")
        both = "topic JOIN rows USING (vnode, part, row) WHERE topic.hash IS NOT NULL AND topic.key != rows.key"
        self._db.execute(f"INSERT INTO outbox SELECT NULL, vnode, part, row, topic.key, NULL, NULL FROM {both}")
        self._db.execute("DROP TABLE topic")

    def compare_sent(self, messages: Iterable[tuple[bytes, bytes | None]]) -> Comparison:
        """Compares keys and hashes with `sent`. Only a key's last message counts, as compaction may remove others."""
        self._db.execute("CREATE TEMP TABLE IF NOT EXISTS seen (key PRIMARY KEY, hash) WITHOUT ROWID")
        self._db.executemany("REPLACE INTO seen VALUES (?, ?)", messages)

        last = "(SELECT key, hash, max(number) FROM sent GROUP BY key) AS last"
        counts = "count(seen.key), count(CASE WHEN seen.key IS NULL OR seen.hash IS NOT last.hash THEN 1 END)"
        found, differing = self._db.execute(f"SELECT {counts} FROM {last} LEFT JOIN seen USING (key)").fetchone()
        [seen] = self._db.execute("SELECT count(*) FROM seen").fetchone()
        self._db.execute("DELETE FROM seen")
        return Comparison(differing, seen - found)

    def has_sent(self, key: bytes) -> bool:
        return self._db.execute("SELECT 1 FROM sent WHERE key = ?", [key]).fetchone() is not None

    def clear_sent(self) -> None:
        self._db.execute("DELETE FROM sent")

    def count_skipped(self) -> int:
        return int(self._db.execute("SELECT count(*) FROM rows INDEXED BY skipped WHERE hash = x''").fetchone()[0])

    def published(self, row: RowId) -> tuple[bytes, bytes] | None:
        """The key and hash of a row's last message."""
        found = self._db.execute(f"SELECT key, hash FROM rows WHERE {ONE_ROW}", row).fetchone()
        return (found[0], found[1]) if found else None

    def put(self, row: RowId, key: bytes, digest: bytes, expires_at_s: int | None, cells: bytes | None) -> None:
        """Stores a row, and clears its marks."""
        values = (*row, key, digest, self.progress.generation, expires_at_s, self._store(cells))
        self._db.execute("REPLACE INTO rows VALUES (?, ?, ?, ?, ?, ?, ?, ?)", values)

    def update(self, row: RowId, digest: bytes, expires_at_s: int | None, cells: bytes | None) -> None:
        """Changes a row, and keeps its marks."""
        changes = "hash = ?, expires_at_s = ?, cells = ?"
        values = (digest, expires_at_s, self._store(cells), *row)
        self._db.execute(f"UPDATE rows SET {changes} WHERE {ONE_ROW}", values)

    def delete(self, row: RowId) -> None:
        self._delete_where(ONE_ROW, row)

    def mark_partition(self, vnode: int, partition: bytes) -> None:
        self._db.execute(f"UPDATE rows SET generation = {DELETED} WHERE vnode = ? AND part = ?", (vnode, partition))

    def mark_range(self, vnode: int, partition: bytes, after: bytes, before: bytes) -> None:
        rows = "vnode = ? AND part = ? AND row > ? AND row < ?"
        self._db.execute(f"UPDATE rows SET generation = {DELETED} WHERE {rows}", (vnode, partition, after, before))

    def delete_marked(self) -> None:
        self._delete_where(f"generation = {DELETED}", ())

    def begin_snapshot(self, vnode: int) -> None:
        self.progress.generation += 1
        self._db.execute("REPLACE INTO snapshots VALUES (?, ?)", (vnode, self.progress.generation))

    def open_snapshots(self) -> list[int]:
        return [vnode for [vnode] in self._db.execute("SELECT vnode FROM snapshots")]

    def end_snapshot(self, vnode: int) -> None:
        """Deletes the rows that have not arrived since the reset. Marked ones may yet survive their deletion."""
        if found := self._db.execute("SELECT generation FROM snapshots WHERE vnode = ?", [vnode]).fetchone():
            self._delete_where(f"vnode = ? AND generation > {DELETED} AND generation < ?", (vnode, found[0]))
            self._db.execute("DELETE FROM snapshots WHERE vnode = ?", [vnode])

    def delete_expired(self, now_s: int) -> None:
        """Deletes the rows that expire as a whole."""
        self._delete_where("expires_at_s <= ? AND cells IS NULL", (now_s,))

    def next_expired(self, now_s: int) -> tuple[RowId, bytes, bytes] | None:
        """The ID, key and cells of a row in which something has expired. Call `delete_expired` first."""
        columns = "vnode, part, row, key, (SELECT dump FROM cells WHERE id = rows.cells)"
        found = self._db.execute(f"SELECT {columns} FROM rows WHERE expires_at_s <= ? LIMIT 1", [now_s]).fetchone()
        return (RowId(*found[:3]), found[3], found[4]) if found else None

    def enqueue(self, record: Record, digest: bytes | None) -> None:
        values = (*record.id, record.key, record.value, digest)
        self._db.execute("INSERT INTO outbox VALUES (NULL, ?, ?, ?, ?, ?, ?)", values)

    def has_outbox(self) -> bool:
        return self._db.execute("SELECT 1 FROM outbox LIMIT 1").fetchone() is not None

    def outbox(self, after: int) -> Iterator[tuple[int, Record]]:
        """The messages whose numbers are above `after`, in order. Numbers start at 1."""
        found = self._db.execute("SELECT * FROM outbox WHERE number > ? ORDER BY number", [after])
        for number, vnode, partition, row, key, value, _ in found:
            yield number, Record(RowId(vnode, partition, row), key, value)

    def clear_outbox(self) -> None:
        """Call it once the whole outbox is delivered."""
        self._db.execute("INSERT INTO sent SELECT NULL, key, hash FROM outbox ORDER BY number")
        self._db.execute("DELETE FROM outbox")

    def _store(self, cells: bytes | None) -> int | None:
        return None if cells is None else self._db.execute("INSERT INTO cells VALUES (NULL, ?)", [cells]).lastrowid

    def _delete_where(self, condition: str, values: tuple[object, ...]) -> None:
        tombstones = f"SELECT NULL, vnode, part, row, key, NULL, NULL FROM rows WHERE {condition} AND hash != x''"
        self._db.execute(f"INSERT INTO outbox {tombstones}", values)
        self._db.execute(f"DELETE FROM rows WHERE {condition}", values)

    def _prepare(self) -> None:
        self._db.execute("PRAGMA locking_mode = EXCLUSIVE")
        is_new = self._db.execute("SELECT 1 FROM sqlite_master").fetchone() is None
        [kind] = self._db.execute("PRAGMA application_id").fetchone()
        [version] = self._db.execute("PRAGMA user_version").fetchone()
        if not is_new and (kind != APPLICATION_ID or version not in (1, FORMAT_VERSION)):
            raise ExportError(f"{self.path} is not a state file of this version of trefoil-kafka; name another one")

        # A rebuild's temporary files are as large as this one, and /tmp is often small or in memory.
        directory = str(self.path.absolute().parent).replace("'", "''")
        settings = [
            f"synchronous = {SYNCHRONOUS}",
            "journal_mode = WAL",
            f"journal_size_limit = {WAL_BYTES_KEPT}",
            f"cache_size = -{CACHE_KIB}",
            "temp_store = FILE",
            f"temp_store_directory = '{directory}'",
            f"temp.cache_size = -{CACHE_KIB}",
            # Without it, REPLACE fires no trigger.
            "recursive_triggers = ON",
        ]
        for setting in settings:
            self._db.execute(f"PRAGMA {setting}")

        changes = TABLES if is_new else FROM_VERSION_1 + TABLES if version == 1 else ""
        self._db.executescript(f"BEGIN EXCLUSIVE; {changes} COMMIT")

    def _load(self) -> Progress:
        found = self._db.execute("SELECT json FROM progress").fetchone()
        return Progress(**json.loads(found[0])) if found else Progress()


def explain(error: sqlite3.Error, path: Path) -> ExportError:
    # Damage alone raises the base class.
    if type(error) is sqlite3.DatabaseError:
        advice = "if it is a damaged state file, delete it, and the next run rebuilds it from the topic"
    else:
        advice = "check that no other exporter uses it, that it is writable, and that its disk has room"
    return ExportError(f"cannot use the state file {path}: {error}; {advice}")

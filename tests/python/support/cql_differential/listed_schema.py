"""Recognizes the differences in DDL, DESCRIBE and `system_schema` that docs/cql.md lists."""

import re

from .compare import masked
from .wire import CONFIG_ERROR, INVALID, SYNTAX_ERROR

# Cassandra's messages for mistakes that Trefoil refuses with another of these codes.
OTHER_CODE = r"default_time_to_live on a table with counters|Table name must not|counter column \(|\[CLUSTERING\] ORDER"
REFUSALS = {SYNTAX_ERROR, INVALID, CONFIG_ERROR}

# Trefoil has another default for the first, and shows the second as it was written.
OWN_OPTIONS = {"compaction", "speculative_retry"}

# Its DESCRIBE omits these.
DEFAULTS = {
    "additional_write_policy": "'99p'",
    "allow_auto_snapshot": "true",
    "bloom_filter_fp_chance": "0.01",
    "caching": "{'keys': 'ALL', 'rows_per_partition': 'NONE'}",
    "cdc": "false",
    "compression": "{'chunk_length_in_kb': '16', 'class': 'org.apache.cassandra.io.compress.LZ4Compressor'}",
    "crc_check_chance": "1.0",
    "extensions": "{}",
    "gc_grace_seconds": "864000",
    "incremental_backups": "true",
    "max_index_interval": "2048",
    "memtable": "'default'",
    "memtable_flush_period_in_ms": "0",
    "min_index_interval": "128",
    "read_repair": "'BLOCKING'",
}

SAI = "org.apache.cassandra.index.sai.StorageAttachedIndex"


def statement(text):
    """A CREATE statement without the listed differences."""
    text = text.replace(SAI, "sai")
    text = re.sub(r"(?<=\n    SELECT ).*", lambda columns: str(sorted(columns[0].split(", "))), text)
    head, *options = re.split(r"(?:(?<=\n\))|\n) WITH |\n    AND ", text.removesuffix(";"))
    options = (option.partition(" = ") for option in options)
    return head, {name: value for name, _, value in options if name not in OWN_OPTIONS and DEFAULTS.get(name) != value}


def cell(name, value):
    if name == "create_statement":
        return statement(bytes.fromhex(value).decode())
    if name == "options":
        return value.replace(*((len(text).to_bytes(4) + text.encode()).hex() for text in (SAI, "sai")))
    return None if name in OWN_OPTIONS else value


def rows(answer):
    names = [name for name, _ in answer["columns"]]
    return [list(map(cell, names, row, strict=True)) for row in masked(answer)]


def is_listed(kind, text, expected, found):
    if kind == "rows":
        return bool(re.match(r"DESCRIBE |SELECT .* FROM system_schema\.", text)) and rows(expected) == rows(found)
    if kind != "error" or not re.match("(CREATE|ALTER) TABLE ", text) or "error" not in expected:
        return False
    if "error" not in found:
        return " RENAME IF EXISTS " in text
    return found["error"] in REFUSALS and bool(re.search(OTHER_CODE, expected["message"]))

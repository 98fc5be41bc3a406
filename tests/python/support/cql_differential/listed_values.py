"""Recognizes the values that Cassandra gets silently wrong, which docs/cql.md lists under "Exact values".

Each rule computes Cassandra's answer from Trefoil's, so a difference of any other size is still reported.
"""

import datetime
import json
import math
import re
import struct
from decimal import Decimal
from typing import Any

from .compare import masked
from .values import INTEGERS

type Answer = dict[str, Any]

EPOCH = datetime.date(1970, 1, 1)
OUT_OF_RANGE = re.compile(r"(\S+) is out of range for (tinyint|smallint|int|bigint|counter|varint)$")
# What Cassandra's JSON has in place of Trefoil's.
LOST_IN_JSON = {'"NaN": ': '"null": ', '"Infinity": ': '"null": ', '"-Infinity": ': '"null": '}
LOST_IN_JSON |= {'"NaN"': "null", '"Infinity"': "null", '"-Infinity"': "null", '"0s"': '""'}


def wrapped(number: int, bits: int) -> int:
    return (number + (1 << bits - 1)) % (1 << bits) - (1 << bits - 1)


def saturated(number: float, bits: int) -> int:
    return 0 if math.isnan(number) else int(max(-(1 << bits - 1), min((1 << bits - 1) - 1, number)))


def narrowed(number: str, bits: int) -> set[int]:
    """Java's conversions to an integer of this width. A number with a point is a decimal or a floating-point one."""
    whole = {wrapped(int(Decimal(number)), bits)} if number[-1].isdigit() else set()
    is_integer = number.lstrip("-").isdigit()
    return whole if is_integer else whole | {wrapped(saturated(float(number), max(bits, 32)), bits)}


def selectors(text: str) -> list[str]:
    """The selectors of a SELECT."""
    found = re.match(r"SELECT (?:JSON )?(.*?) FROM ", text)
    parts, depth = [""], 0
    for token in re.findall(r"'[^']*'|.", found[1] if found else ""):
        depth += (token in ("(", "[", "{")) - (token in (")", "]", "}"))
        if token == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += token
    return [part.strip() for part in parts]


def decoded(value: Any, kind: Any) -> Any:
    """A number, a date or a text as it would be in JSON. Other values stay as they are."""
    if not isinstance(value, str):
        return value
    data = bytes.fromhex(value)
    if kind in ("text", "ascii"):
        return data.decode()
    if data and kind in (*INTEGERS, "varint", "counter"):
        return int.from_bytes(data, signed=True)
    if data and kind in ("float", "double"):
        return repr(struct.unpack(">f" if kind == "float" else ">d", data)[0])
    return str(EPOCH + datetime.timedelta(int.from_bytes(data) - (1 << 31))) if data and kind == "date" else value


def cells(answer: Answer) -> list[list[Any]]:
    """The rows with decoded values. Floating-point numbers are texts, so that they compare exactly."""
    rows = [[decoded(v, kind) for v, (_, kind) in zip(row, answer["columns"], strict=True)] for row in masked(answer)]
    if answer["columns"][0][0] != "[json]":
        return rows

    def members(pairs: list[tuple[str, Any]]) -> list[Any]:
        return [part for pair in pairs for part in pair]

    return [json.loads(document, parse_float=str, object_pairs_hook=members)[1::2] for [document] in rows]


def is_overflow(text: str, expected: Answer, found: Answer) -> bool:
    """Trefoil refused an integer that is out of range, and Cassandra returned or stored what is left of it."""
    refusal = OUT_OF_RANGE.search(found.get("message", ""))
    if not refusal or not expected.get("rows"):
        return False

    number, bits = refusal[1], 8 * INTEGERS.get(refusal[2], 8)
    if number[-1].isdigit() and (refusal[2] == "varint" or wrapped(int(Decimal(number)), bits) == int(Decimal(number))):
        return False
    if not text.startswith("SELECT"):
        return "_add(" in found["message"] and expected["columns"][0][0] == "[applied]" and expected["rows"] == [["01"]]
    return any(type(cell) is int and cell in narrowed(number, bits) for row in cells(expected) for cell in row)


def is_wrong_cell(selector: str, theirs: Any, ours: Any) -> bool:
    if ours is None or theirs is None:
        return False
    if re.match(r"to_?[dD]ate\(|CAST\(\S+ AS date\)", selector):
        day = datetime.date.fromisoformat(ours)
        return day < EPOCH and theirs == str(day + datetime.timedelta(1))
    if re.match(r"CAST\(\S+ AS varint\)", selector):
        return ours != wrapped(ours, 64) and theirs in (wrapped(ours, 64), saturated(ours, 64))
    if selector.startswith("round(") and isinstance(ours, str):
        # Cassandra goes through an int or a bigint. A float then holds only the first digits of their limits.
        limits = [saturated(float(ours), bits) for bits in (32, 64) if not abs(float(ours)) < 1 << bits - 1]
        return any(math.isclose(float(theirs), limit, rel_tol=1e-7) for limit in limits)
    return False


def in_cassandras_json(answer: Answer, text: str) -> Answer:
    """The answer with Cassandra's forms in the values that are JSON."""

    def rewritten(value: str | None, name: str) -> str | None:
        if value is None or not (name == "[json]" or name in of_json):
            return value
        document = bytes.fromhex(value).decode()
        for ours, theirs in LOST_IN_JSON.items():
            # The result of `to_json` is escaped once more in a SELECT JSON.
            document = document.replace(ours.replace('"', '\\"'), theirs.replace('"', '\\"')).replace(ours, theirs)
        return document.encode().hex()

    names = [name for name, _ in answer["columns"]]
    of_json = [name for name, selector in zip(names, selectors(text), strict=False) if selector.startswith("to_json(")]
    return {**answer, "rows": [[rewritten(*cell) for cell in zip(row, names, strict=True)] for row in answer["rows"]]}


def has_wrong_cells(text: str, expected: Answer, found: Answer) -> bool:
    """The rows differ only in cells that Cassandra gets wrong."""
    if not text.startswith("SELECT") or len(expected["rows"]) != len(found["rows"]):
        return False
    in_json = in_cassandras_json(found, text)
    if masked(expected) == masked(in_json):
        return True

    chosen = selectors(text)
    for rows in zip(cells(expected), cells(found), cells(in_json), strict=True):
        if len(rows[0]) != len(chosen):
            return False
        for selector, theirs, ours, rewritten in zip(chosen, *rows, strict=True):
            if theirs not in (ours, rewritten) and not is_wrong_cell(selector, theirs, ours):
                return False
    return cells(expected) != cells(found)


def is_listed(kind: str, text: str, expected: Answer, found: Answer) -> bool:
    rule = {"error": is_overflow, "rows": has_wrong_cells}.get(kind)
    return bool(rule and rule(text, expected, found))

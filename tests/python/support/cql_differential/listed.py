"""Recognizes the differences that docs/cql.md lists. Each rule here needs a line there."""

import re

from . import listed_schema, listed_values
from .compare import masked
from .wire import SYNTAX_ERROR

BAD_VALUE = r"Invalid (null|unset) value in condition|Key may not be empty|the value bound to"
INVALID_OPERAND = r"(TTL|ttl) .* seconds|cannot be (null|unset|negative)|compared only by|the value bound to|JSON"

# Patterns of statements that Cassandra accepts, and of Trefoil's errors.
REFUSED_BY_TREFOIL = [
    (r"^SELECT .*\[(\S+), \1\].* FROM ", r"collections cannot contain null|has type counter, but \[selection\]"),
    (r"^SELECT .*\(\S+, \S+\).* FROM ", r"counters cannot be nested"),
    (r'^SELECT .*(?i:c\d"? [<>]=? (null|\?)|[sv]\d"? IN )', r"Invalid null value in condition"),
    (r" IN \(\)", BAD_VALUE),
    (r" IF .*\[-\d", r"the index in a condition cannot be negative"),
    (r"", r"of type tuple<.*: it is a constant"),
]

# The reverse: Cassandra does not recognize the type of a descending clustering column.
REFUSED_BY_CASSANDRA = [
    (r'^SELECT .*CAST\("?[cC]\d', r"Invalid call to function system.cast_as"),
    (r"^SELECT ", r"but found argument .?[cC]\d.? of type frozen<"),
    (r"^SELECT ", r"non-(collection|map) column .?[cC]\d"),
    # It does not read the lists of a row that has no condition on a regular column.
    (r"^UPDATE [^;]* IF (?!.*\b[vV]\d)\W?[sS]\d", r"a list which is null"),
    (r"^(?=.* IF ).*UPDATE (?:(?! IF )[^;])*(;|$)", r"a list which is null"),
    (r"\bDELETE (\S+, )*(\S+), (\S+, )*\2\[", r"delete an element from a list which is null"),
    (r"\bDELETE +FROM [^;]* IN [^;]*[<>]", r"IN on the clustering key columns is not supported with conditional del"),
]


def is_rejected(answer):
    """Whether it answers a conditional write that was not applied."""
    return answer.get("columns", [[""]])[0][0] == "[applied]" and answer["rows"][0][0] == "00"


def same_static_row(text, expected, found):
    """Conditions on only the static row were false, and the results differ only in the row that they show with it."""

    def cells(answer):
        row = zip(answer["columns"], answer["rows"][0], strict=True)
        return {name: value for (name, _), value in row if name[0] in "sS" and value is not None}

    # Such a statement names no clustering column, or compares only static ones.
    guarded = [part for part in re.split(";", text) if " IF " in part]
    is_static = all(
        re.search(r"\b[sS]\d", part)
        and not (re.search(r"\b[vV]\d", part.split(" IF ")[1]) or re.search(r"\b[cC]\d\b.* IF (NOT )?EXISTS", part))
        for part in guarded
    )
    return is_static and is_rejected(expected) and is_rejected(found) and cells(expected) == cells(found)


def error(text, _request, expected, found):
    if "error" in expected and "error" in found:
        return expected["error"] == SYNTAX_ERROR and "primary key by IN" in found["message"]
    if is_rejected(expected) and re.search(INVALID_OPERAND, found["message"]):
        return True
    if "error" in expected:
        rules, message = REFUSED_BY_CASSANDRA, expected["message"]
        if found.get("rows") == [] and "Cannot page queries" in message:
            return True
    else:
        rules, message = REFUSED_BY_TREFOIL, found["message"]
        if expected.get("rows") == [] and re.search(BAD_VALUE, message):
            return True
    return any(re.search(statement, text) and re.search(refusal, message) for statement, refusal in rules)


def key_indexes(text, _request, expected, _found):
    return not expected["key_indexes"] and re.match(r"BEGIN \w* ?BATCH USING TIMESTAMP \?", text)


def columns(_text, _request, expected, found):
    """A literal's fields are in any order, and a descending column is not recognized as having the type of its CAST."""

    def normalized(answer):
        names = ((re.sub(r'(?i)^cast\("?(c\d)"? as \w+\)$', r"\1", name), of) for name, of in answer.get("columns", []))
        return [(sorted(name) if "{f" in name else name, of) for name, of in names]

    return normalized(expected) == normalized(found) and masked(expected) == masked(found)


def rows(text, request, expected, found):
    if re.match(r"SELECT JSON \* .* IN .* ORDER BY |SELECT .*_view\d WHERE c\d IN (?!.* ORDER BY )", text):
        # Cassandra returns these rows in another order, so a limit keeps other ones.
        theirs, ours = sorted(expected["rows"]), sorted(found["rows"])
        return len(theirs) == len(ours) if re.search("(?<!PARTITION) LIMIT", text) else theirs == ours
    # The keys of the JSON object are the names of the columns.
    if re.match(r"SELECT JSON .*\{f.* FROM ", text):
        theirs, ours = ([sorted(bytes.fromhex(row[0])) for row in answer["rows"]] for answer in (expected, found))
        if theirs == ours:
            return True
    # Beside an index, its range filter on a vector also passes rows outside the range.
    if "VectorType" in str(expected.get("variables")) and re.search(r" CONTAINS .* [<>].* ALLOW FILTERING", text):
        return all(row in expected["rows"] for row in found["rows"])
    # With two slices of one map, it can return empty values.
    if re.search(r"(\S+)\[[^]]*\.\..*, \1\[[^]]*\.\..* FROM ", text):
        return len(expected["rows"]) == len(found["rows"])
    # On a static column, its CONTAINS also matches deleted elements, and a filter over small pages loses rows.
    if re.search(r'\b[sS]\d"? CONTAINS ', text):
        return True
    if (
        not re.search(r' WHERE .*\b[sS]\d"?(\[| [<>=I]).* ALLOW FILTERING', text)
        or (request["page_size"] or 100) >= 100
    ):
        return False
    ours = iter(masked(found))
    return all(row in ours for row in masked(expected)) or re.search(r"\b(count|min|max|sum|avg)\(", text)


def is_listed(kind, request, expected, found):
    """`kind` is the result of `compare.difference`."""
    rule = {"error": error, "key_indexes": key_indexes, "columns": columns, "rows": rows}.get(kind)
    text = request.get("text") or "; ".join(part["text"] for part in request["parts"])
    if listed_schema.is_listed(kind, text, expected, found) or listed_values.is_listed(kind, text, expected, found):
        return True
    if kind in ("columns", "rows") and same_static_row(text, expected, found):
        return True
    return bool(rule and rule(text, request, expected, found))

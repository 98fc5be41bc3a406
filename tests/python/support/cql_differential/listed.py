"""Recognizes the differences that docs/cql.md lists. Each rule here needs a line there."""

import re

from .compare import masked

BAD_VALUE = r"invalid (null|unset) value in the restriction|Key may not be empty|the value bound to"

# Patterns of statements that Cassandra accepts, and of Trefoil's errors.
REFUSED_BY_TREFOIL = [
    (r"^SELECT .*\[(\S+), \1\].* FROM ", r"collections cannot contain null|has type counter, but \[selection\]"),
    (r"^SELECT .*\(\S+, \S+\).* FROM ", r"counters cannot be nested"),
    (r'^SELECT .*(?i:c\d"? [<>]=? (null|\?)|[sv]\d"? IN )', r"invalid null value in the restriction"),
    (r" IN \(\)", BAD_VALUE),
    (r"", r"of type tuple<.*: it is a constant"),
]

# The reverse: Cassandra does not recognize the type of a descending clustering column.
REFUSED_BY_CASSANDRA = [
    (r'^SELECT .*CAST\("?[cC]\d', r"Invalid call to function system.cast_as"),
    (r"^SELECT ", r"but found argument .?[cC]\d.? of type frozen<"),
    (r"^SELECT ", r"non-(collection|map) column .?[cC]\d"),
]


def error(text, _request, expected, found):
    if "error" in expected and "error" in found:
        return False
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
    if re.match(r"SELECT JSON \* .* IN .* ORDER BY ", text):
        # Cassandra returns these rows in a wrong order, so a limit keeps the wrong ones.
        theirs, ours = sorted(expected["rows"]), sorted(found["rows"])
        return len(theirs) == len(ours) if re.search("(?<!PARTITION) LIMIT", text) else theirs == ours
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
    return bool(rule and rule(request.get("text", ""), request, expected, found))

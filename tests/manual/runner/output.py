"""Compares the output that a page shows with the output of a run."""

import re
from collections.abc import Sequence

NUMBER = r"\d[\d,]*(?:\.\d+)?"
UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
DURATION = rf"{NUMBER} ?(?:[nµum]?s|min|[mhd]|(?:second|minute|hour|day)s?)"

# What differs from run to run. A number counts as measured only if it has a unit.
MASKS = {
    "<id>": rf"{UUID}|\b[0-9a-f]{{16,}}\b|\b(?=\d*[a-f])[0-9a-f]{{8,}}\b",
    "<time>": r"\b(?:\d{4}-\d\d-\d\d[T ])?\d\d:\d\d:\d\d(?:\.\d+)?Z?|\b\d{4}-\d\d-\d\d\b",
    "<size>": rf"\b{NUMBER} ?(?:[kKMGT]i?B|B|bytes)\b",
    "<duration>": rf"[+-]?\b{DURATION}(?: ?{DURATION})*\b",
    "<rate>": rf"\b{NUMBER}(?= ?\w*/s\b| ?%)",
}


def normalize(text: str, varies: Sequence[str]) -> list[str]:
    """The non-empty lines, without padding and with everything that varies masked."""
    lines = []
    for line in text.splitlines():
        line = re.sub(r"([-─=])\1{2,}", r"\1\1\1", " ".join(line.split()))
        for pattern in varies:
            line = re.sub(pattern, "<varies>", line)
        for mask, pattern in MASKS.items():
            line = re.sub(pattern, mask, line)
        if line:
            lines.append(line)
    return lines


def matches(shown: str, printed: str, varies: Sequence[str] = ()) -> bool:
    """Whether `printed` is what the page shows. A line `...` stands for any number of lines.

    >>> matches("id  size\\n...\\n3  1.5 MiB in 2 s", "id size\\n2 0 B\\n3 900 KiB in 1 min 5 s")
    True
    >>> matches("3007 rows", "3006 rows"), matches("3007 rows", "3006 rows", [r"\\d+(?= rows)"])
    (False, True)
    >>> matches("a", "a\\nwarning"), matches("a\\n...\\nb", "b\\na"), matches("1 s", "1 B")
    (False, False, False)
    """
    pattern = "".join(r"(?:.*\n)*" if line == "..." else re.escape(line) + "\n" for line in normalize(shown, varies))
    return bool(re.fullmatch(pattern, "".join(line + "\n" for line in normalize(printed, varies))))

"""Checks that the relative links in Markdown files, and the pages and anchors that other files name, exist.

It needs no build and no packages: python3 tests/python/links.py
"""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]

CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`[^`]*`")
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^]^]+\]: +(\S+)", re.MULTILINE)
NAMED_PAGE = re.compile(r"docs/[a-z0-9][\w/-]*\.md(?:#[\w-]+)?")


def without(pattern: re.Pattern, text: str) -> str:
    """Removes the matches, and keeps the line numbers."""
    return pattern.sub(lambda match: "\n" * match[0].count("\n"), text)


@cache
def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives to the headings of a page."""
    headings = re.findall(r"^#+ +(.*\S)", without(CODE_BLOCK, page.read_text(encoding="utf-8")), re.MULTILINE)
    names = Counter(re.sub(r"[^\w -]", "", LINK.sub("", heading).lower()).replace(" ", "-") for heading in headings)
    return {f"{name}-{number}" if number else name for name, count in names.items() for number in range(count)}


def links(file: Path) -> Iterator[tuple[int, Path, str]]:
    """The line, target and anchor of each link in a file."""
    text = file.read_text(encoding="utf-8", errors="replace")
    for match in NAMED_PAGE.finditer(text):
        path, _, anchor = match[0].partition("#")
        yield text.count("\n", 0, match.start()) + 1, ROOT / path, anchor

    if file.suffix == ".md":
        text = without(CODE_SPAN, without(CODE_BLOCK, text))
        for match in LINK.finditer(text):
            path, _, anchor = unquote(match[1] or match[2]).partition("#")
            if not re.match(r"[a-z]+:", path):
                yield text.count("\n", 0, match.start()) + 1, file.parent / (path or file.name), anchor


def main() -> None:
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")
    found = {(name, *link) for name in names if (ROOT / name).is_file() for link in links(ROOT / name)}
    assert len(found) >= 500, f"only {len(found)} links were found"

    problems = []
    for name, line, target, anchor in sorted(found):
        if not target.exists():
            problems.append(f"{name}:{line}: {target.relative_to(ROOT)} does not exist")
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            problems.append(f"{name}:{line}: {target.relative_to(ROOT)} has no heading #{anchor}")

    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(found)} links resolve")


if __name__ == "__main__":
    main()

"""Finds the built programs and the manual's code blocks, and waits for conditions."""

import os
import re
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
BINARIES = TARGET / "debug"


def blocks(page, heading, language):
    """The code blocks in `language` under a heading of a page in docs/, up to the next heading."""
    text = (ROOT / "docs" / page).read_text()
    section = re.split(r"^##+ ", text.split(f"# {heading}\n", 1)[1], flags=re.MULTILINE)[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, flags=re.MULTILINE | re.DOTALL)


def until(description, holds, seconds=120):
    """Waits until `holds()` returns something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (result := holds()):
        assert time.monotonic() < deadline, f"timed out after {seconds} s waiting until {description}"
        time.sleep(0.1)
    return result

"""Reads the commands of a page of the manual, and the output that it shows for them."""

import re
import subprocess
import textwrap
from dataclasses import dataclass, field

HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]+)$|^ *```(?P<language>\w*)\n(?P<body>.*?)^ *```$", re.MULTILINE | re.DOTALL
)


@dataclass
class Command:
    heading: str
    # The position of its block among the section's blocks of commands, from 0.
    block: int
    text: str
    shown: list[str] = field(default_factory=list)
    has_run: bool = False


def read_commands(page: str) -> list[Command]:
    """The commands in the `sh`, `console` and unlabelled blocks of a page's text."""
    commands = []
    heading, block = "", 0
    for found in HEADING_OR_BLOCK.finditer(page):
        if found["heading"]:
            heading, block = found["heading"], 0
        elif found["language"] in ("", "sh", "bash", "shell", "console"):
            commands += read_block(heading, block, found["language"], textwrap.dedent(found["body"]))
            block += 1
        else:
            hidden = re.search(r"^ *(\$ )?trefoild? [a-z-].*", found["body"], re.MULTILINE)
            assert not hidden, f"{heading}: a command in a `{found['language']}` block: {hidden[0]}"
    return commands


def read_block(heading: str, block: int, language: str, body: str) -> list[Command]:
    commands = []
    lines = body.splitlines()
    while lines:
        line = lines.pop(0)
        if language == "console" and not line.startswith("$ "):
            assert commands, f"{heading}: a `console` block must start with `$ `, not with: {line}"
            commands[-1].shown.append(line)
            continue

        text = line.removeprefix("$ ")
        while not is_complete(text):
            assert lines, f"{heading}: bash cannot parse: {text}"
            text += "\n" + lines.pop(0)
        if text.strip() and not text.lstrip().startswith("#"):
            commands.append(Command(heading, block, text))
    return commands


def is_complete(text: str) -> bool:
    """Whether bash would run this without asking for another line."""
    parsed = subprocess.run(["bash", "-n"], input=text, capture_output=True, text=True, timeout=60)
    # An unfinished here-document is only a warning.
    return parsed.returncode == 0 and "here-document" not in parsed.stderr and not text.endswith("\\")

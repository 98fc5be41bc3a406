"""Checks that docs/commands.md is what the `--help` of both programs generates, or rewrites it with --write."""

import argparse
import difflib
import re
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.manual import BINARIES, ROOT

PAGE = ROOT / "docs/commands.md"
REWRITE = "cargo build && python3 tests/python/command_reference.py --write"
INTRODUCTION = f"""# Command reference

<!-- Do not edit this page. Change the help text, and run: {REWRITE} -->

This page is generated from the `--help` of [`trefoil`](#trefoil), the command line, and [`trefoild`](#trefoild), the
server. The global options are listed once, under `trefoil`. [The command line](cli.md) has a tour and describes the
output."""

GLOBAL_OPTIONS = "Global options"

# A heading and the indented lines below it, which the long form of help separates by blank lines.
SECTION = re.compile(r"^([A-Z].*):\n((?:  .*\n|\n(?=  ))+)", re.MULTILINE)


def help_text(binaries: Path, command: str) -> str:
    """The environment is empty, because help shows the values of variables."""
    program, *words = command.split()
    arguments = [binaries.absolute() / program, *words, "--help"]
    return subprocess.check_output(arguments, env={}, stdin=subprocess.DEVNULL, encoding="utf-8", timeout=60)


def entries(body: str) -> list[tuple[str, str]]:
    """The names and descriptions in a list of commands, arguments or options, without those of help itself."""
    found = []
    for entry in re.split(r"^(?:  (?=\S)| {6}(?=--))", body, flags=re.MULTILINE)[1:]:
        name, description = re.split(r"  |\n", entry, maxsplit=1)
        if name not in ("help", "-h, --help"):
            found.append((name, re.sub(r"\s*\n\s*", "\n", description.strip())))
    return found


def lists_commands(heading: str) -> bool:
    return heading.lower().endswith("commands")


def subcommands(command: str, text: str) -> list[str]:
    lists = [body for heading, body in SECTION.findall(text) if lists_commands(heading)]
    return [f"{command} {name}" for body in lists for name, _ in entries(body)]


def help_texts(binaries: Path) -> dict[str, str]:
    texts, pending = {}, ["trefoil", "trefoild"]
    with ThreadPoolExecutor(4) as pool:
        while pending:
            texts.update(zip(pending, pool.map(lambda command: help_text(binaries, command), pending), strict=True))
            pending = [child for command in pending for child in subcommands(command, texts[command])]
    return texts


def inline(text: str) -> str:
    """Escapes the text outside code spans, marks options as code, and links the pages that it names."""
    parts = re.split(r"(`[^`]*`)", re.sub(r"\[env: (\w+)=?\]", r"[env: `\1`]", text))
    for index in range(0, len(parts), 2):
        part = re.sub(r"[\\*<~$&]|\b_", r"\\\g<0>", parts[index])
        part = re.sub(r"(?<![\w-])--[a-z][a-z0-9-]*|https?://[\w.:/-]*\w", r"`\g<0>`", part)
        parts[index] = re.sub(r"docs/([\w/-]+\.md(?:#[\w-]+)?)", r"[\1](\1)", part)
    return "".join(parts)


def cell(text: str) -> str:
    values_as_code = re.sub(r"^- ([\w-]+): +", r"`\1`: ", text, flags=re.MULTILINE)
    return inline(values_as_code).replace("|", r"\|").replace("\n", "<br>")


def table(heading: str, rows: list[tuple[str, str]]) -> str:
    lines = [f"| {cell(name)} | {cell(text)} |" for name, text in rows]
    return "\n".join([f"| {heading} | Description |", "|---|---|", *lines]) if rows else ""


def code(language: str, text: str) -> str:
    return f"```{language}\n{textwrap.dedent(text).rstrip()}\n```"


def paragraph(text: str) -> str:
    if text.startswith("Usage: "):
        return code("text", text.replace("Usage:", "      "))
    if re.search(r"  |^[-+>#] ", text, re.MULTILINE):
        return code("text", text)
    return inline(text)


def section(command: str, heading: str, body: str) -> str:
    if lists_commands(heading):
        anchor = command.replace(" ", "-")
        return table(heading, [(f"[`{name}`](#{anchor}-{name})", text) for name, text in entries(body)])
    if heading.lower().startswith("example"):
        return f"{heading.replace('EXAMPLES', 'Examples')}:\n\n" + code("sh", body)
    if heading == "Arguments" or re.match(r" +--?\w", body):
        return table(heading, [(f"`{name}`", text) for name, text in entries(body)])
    return f"{heading}:\n\n" + code("text", body)


def describe(command: str, text: str, global_options: list[tuple[str, str]]) -> list[str]:
    """The Markdown blocks of one command."""
    blocks = [f"{'#' * (command.count(' ') + 2)} {command}"]
    while text := text.lstrip("\n"):
        if match := SECTION.match(text):
            heading, body = match.groups()
            is_repeated = heading == GLOBAL_OPTIONS and " " in command and set(entries(body)) <= set(global_options)
            if not is_repeated:
                blocks.append(section(command, heading, body))
            text = text[match.end() :]
        else:
            first, _, text = text.partition("\n\n")
            blocks.append(paragraph(first.rstrip()))
    return [block for block in blocks if block]


def generate(texts: dict[str, str]) -> str:
    global_options = entries(dict(SECTION.findall(texts["trefoil"]))[GLOBAL_OPTIONS])
    blocks = [INTRODUCTION]
    for command in sorted(texts):
        blocks += describe(command, texts[command], global_options)
    return "\n\n".join(blocks) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="rewrite the page")
    parser.add_argument("--binaries", type=Path, default=BINARIES, help="the directory of the programs")
    options = parser.parse_args()

    texts = help_texts(options.binaries)
    assert len(texts) >= 100, f"only {len(texts)} commands were found"
    page = generate(texts)
    if options.write:
        PAGE.write_text(page, encoding="utf-8")

    stored = PAGE.read_text(encoding="utf-8")
    if stored != page:
        sys.stdout.writelines(difflib.unified_diff(stored.splitlines(True), page.splitlines(True), "page", "help", n=1))
        sys.exit(f"docs/commands.md differs from the help texts; run: {REWRITE}")
    print(f"docs/commands.md describes {len(texts)} commands")


if __name__ == "__main__":
    main()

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
server. The global options are listed once, under `trefoil`. Where commands share other options, each names them and
links to their description. [The command line](cli.md) describes the shell and the output."""

GLOBAL_OPTIONS = "Global options"

# Shared options with a shorter description in total are repeated, because a link would save the reader nothing.
MIN_LINKED_WORDS = 20

# The name and description of an option.
Option = tuple[str, str]

# A heading and the indented lines below it, which the long form of help separates by blank lines.
SECTION = re.compile(r"^([A-Z].*):\n((?:  .*\n|\n(?=  ))+)", re.MULTILINE)

# One of the possible values of an argument or option, and its description.
VALUE = re.compile(r"- ([\w-]+): +(.*)")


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
    return inline(text).replace("|", r"\|")


def table(heading: str, rows: list[tuple[str, str]]) -> str:
    lines = [f"| {cell(name)} | {cell(text)} |" for name, text in rows]
    return "\n".join([f"| {heading} | Description |", "|---|---|", *lines])


def item(name: str, description: str) -> str:
    """An argument or option, with its possible values as a list below it."""
    lines = [line for line in description.splitlines() if line != "Possible values:"]
    values = [match for line in lines if (match := VALUE.fullmatch(line))]
    text = " ".join(line for line in lines if not VALUE.fullmatch(line))
    return "\n".join([f"- `{name}`: {inline(text)}", *(f"  - `{value[1]}`: {inline(value[2])}" for value in values)])


def code(language: str, text: str) -> str:
    return f"```{language}\n{textwrap.dedent(text).rstrip()}\n```"


def paragraph(command: str, text: str) -> str:
    if text.startswith("Usage: "):
        is_obvious = text.replace(" [OPTIONS]", "").replace(" <COMMAND>", "") == f"Usage: {command}"
        return "" if is_obvious else code("text", text.replace("Usage:", "      "))
    if re.search(r"  |^[-+>#] ", text, re.MULTILINE):
        return code("text", text)
    return inline(text)


def is_option_list(body: str) -> bool:
    return re.match(r" +--?\w", body) is not None


def unwrapped(option: Option) -> Option:
    """The long form of help breaks a description into other lines than the short form does."""
    name, description = option
    return name, " ".join(description.split())


def option_homes(texts: dict[str, str]) -> dict[Option, str]:
    """The command under which each option is described: the least nested one that has it, then the first by name."""
    homes: dict[Option, str] = {}
    for command in sorted(texts, key=lambda command: (command.count(" "), command)):
        for _, body in SECTION.findall(texts[command]):
            if is_option_list(body):
                for option in entries(body):
                    homes.setdefault(unwrapped(option), command)
    return homes


def option_list(command: str, heading: str, options: list[Option], homes: dict[Option, str]) -> str:
    """Leaves out the global options, and gives the options that another command describes one line with a link."""
    if heading == GLOBAL_OPTIONS and command != "trefoil":
        options = [option for option in options if homes[unwrapped(option)] != "trefoil"]

    shared: dict[str, list[Option]] = {}
    for option in options:
        if (home := homes[unwrapped(option)]) != command:
            shared.setdefault(home, []).append(option)

    links = []
    for home, group in shared.items():
        if sum(len(description.split()) for _, description in group) >= MIN_LINKED_WORDS:
            options = [option for option in options if option not in group]
            names = ", ".join(f"`{name.split(' <')[0]}`" for name, _ in group)
            links.append(f"- {names}: as for [`{home}`](#{home.replace(' ', '-')})")

    items = "\n".join([item(*option) for option in options] + links)
    return f"{heading}:\n\n{items}" if items and heading != "Options" else items


def section(command: str, heading: str, body: str, homes: dict[Option, str]) -> str:
    if lists_commands(heading):
        anchor = command.replace(" ", "-")
        rows = [(f"[`{name}`](#{anchor}-{name})", text) for name, text in entries(body)]
        # The sections of a command's own subcommands follow it, and begin with the same descriptions.
        return f"{heading}: {', '.join(link for link, _ in rows)}." if " " in command else table(heading, rows)
    if heading.lower().startswith("example"):
        return f"{heading.replace('EXAMPLES', 'Examples')}:\n\n" + code("sh", body)
    if is_option_list(body):
        return option_list(command, heading, entries(body), homes)
    if heading == "Arguments":
        return "\n".join(item(*argument) for argument in entries(body))
    return f"{heading}:\n\n" + code("text", body)


def describe(command: str, text: str, homes: dict[Option, str]) -> list[str]:
    """The Markdown blocks of one command."""
    blocks = [f"{'#' * (command.count(' ') + 2)} {command}"]
    while text := text.lstrip("\n"):
        if match := SECTION.match(text):
            heading, body = match.groups()
            blocks.append(section(command, heading, body, homes))
            text = text[match.end() :]
        else:
            first, _, text = text.partition("\n\n")
            blocks.append(paragraph(command, first.rstrip()))
    return [block for block in blocks if block]


def generate(texts: dict[str, str]) -> str:
    homes = option_homes(texts)
    blocks = [INTRODUCTION]
    for command in sorted(texts):
        blocks += describe(command, texts[command], homes)
    # Arguments and options form one list.
    return re.sub(r"^( *- `.*\n)\n(?=- `)", r"\1", "\n\n".join(blocks) + "\n", flags=re.MULTILINE)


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

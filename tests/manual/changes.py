"""Follows docs/changes.md. client/python/tests/test_package.py runs its Python program."""

import re

from runner.page import Command
from runner.reader import PATIENCE_S, Reader


def streamed_rows(reader: Reader, command: Command) -> dict[str, int]:
    """The rows that a `trefoil changes` prints until it has caught up, each with its vnode."""
    status = reader.start(command, "changes.log", "--until-caught-up").wait(PATIENCE_S)
    printed = (reader.directory / "changes.log").read_text()
    assert status == 0, printed[-500:]
    return {row: int(vnode) for vnode, row in re.findall(r"^vnode (\d+): row (.*)", printed, re.MULTILINE)}


def scenario_follow(reader: Reader) -> None:
    # The vnode that the page shows needs the default of 1,024 vnodes.
    reader.dev("--demo", "--zones", "1")
    reader.follow("The change stream", block=0)

    turn_on, whole = reader.commands("The change stream", block=1)
    reader.check(turn_on)
    rows = streamed_rows(reader, whole)
    assert len(rows) == 3007

    [part] = reader.commands("Parallel consumers")
    second_quarter = {row: vnode for row, vnode in rows.items() if 256 <= vnode < 512}
    assert second_quarter
    assert streamed_rows(reader, part) == second_quarter

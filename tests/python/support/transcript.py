"""The page parser and the output comparison of tests/manual, for tests that run a page's commands on other hosts."""

import sys

from support.manual import ROOT

sys.path.append(str(ROOT / "tests/manual"))

from runner.output import matches  # noqa: E402
from runner.page import read_block, read_commands  # noqa: E402

__all__ = ["matches", "read_block", "read_commands"]
